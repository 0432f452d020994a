//! Parses the `Date` header, in which nodes send the cluster time.

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// Converts a date like `Sun, 06 Nov 1994 08:49:37 GMT` to Unix milliseconds.
pub(super) fn parse(text: &str) -> Option<u64> {
    let words = Vec::from_iter(text.split([' ', ':']));
    let [_, day, month, year, hour, minute, second, "GMT"] = words[..] else { return None };
    let number = |word: &str| word.parse::<u16>().ok().map(u64::from);
    let (year, month) = (number(year)?, MONTHS.iter().position(|name| *name == month)?);
    let is_leap = |year: u64| {
        year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400))
    };
    let month_days = [31, 28 + u64::from(is_leap(year)), 31, 30, 31, 30, 31, 31, 30, 31, 30];
    let days = (1970..year).map(|year| 365 + u64::from(is_leap(year))).sum::<u64>()
        + month_days[..month].iter().sum::<u64>()
        + number(day)?.checked_sub(1)?;
    Some((((days * 24 + number(hour)?) * 60 + number(minute)?) * 60 + number(second)?) * 1_000)
}

#[cfg(test)]
mod tests {
    use kvasir_core::date::http_date;

    use super::*;

    #[test]
    fn date_header_is_read_as_nodes_write_it() {
        for ms in (0..5_000_000_000).step_by(86_399).map(|seconds: u64| seconds * 1_000) {
            assert_eq!(parse(&http_date(ms)), Some(ms));
        }
        for text in ["", "Sun, 00 Nov 1994 08:49:37 GMT", "Sun, 06 Nov 1994 08:49:37 KST"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
