//! Parsing and formatting of integers and floats, as Redis does it.
//!
//! Floats are added as decimals with the 17 decimal places that Redis prints, so 0.1 + 0.2 is
//! exactly 0.3. Numbers with more than 20 digits before the point are added as `f64`.

use bytes::Bytes;

const DECIMAL_PLACES: u32 = 17;
const UNIT: i128 = 10_i128.pow(DECIMAL_PLACES);
/// The largest magnitude that is added exactly.
const EXACT_MAX: i128 = 10_i128.pow(20);

/// Parses an integer in canonical form: no whitespace, plus sign or leading zeros.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_canonical = match digits {
        [b'0'] => text.len() == 1,
        [b'1'..=b'9', rest @ ..] => rest.len() < 19 && rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    std::str::from_utf8(text).ok().filter(|_| is_canonical)?.parse().ok()
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RedisFloat {
    /// A fixed-point decimal, in units of 10^-17.
    Exact(i128),
    /// A number too large for `Exact`.
    Binary(f64),
}

impl RedisFloat {
    /// Parses a float as C does, except for hexadecimal notation.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let is_decimal = |byte: u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
        let binary: f64 = text.parse().ok()?;
        if !text.bytes().all(is_decimal) {
            return binary.is_infinite().then_some(Self::Binary(binary));
        }
        Some(parse_exact(text).map_or(Self::Binary(binary), Self::Exact))
    }

    pub fn from_integer(number: i128) -> Self {
        match number.checked_mul(UNIT) {
            Some(units) if number.abs() <= EXACT_MAX => Self::Exact(units),
            _ => Self::Binary(number as f64),
        }
    }

    /// Returns the sum, or `None` if it is NaN or infinite.
    pub fn checked_add(self, right: Self) -> Option<Self> {
        if let (Self::Exact(left), Self::Exact(right)) = (self, right) {
            let sum = left + right;
            if sum.abs() <= EXACT_MAX * UNIT {
                return Some(Self::Exact(sum));
            }
        }
        let sum = self.to_f64() + right.to_f64();
        sum.is_finite().then_some(Self::Binary(sum))
    }

    fn to_f64(self) -> f64 {
        match self {
            Self::Exact(units) => units as f64 / UNIT as f64,
            Self::Binary(number) => number,
        }
    }

    pub fn to_bytes(self) -> Bytes {
        let text = match self {
            Self::Binary(number) => format!("{number}"),
            Self::Exact(units) => {
                let (integral, rest) =
                    (units.unsigned_abs() / UNIT as u128, units.unsigned_abs() % UNIT as u128);
                let sign = if units < 0 { "-" } else { "" };
                let text = format!("{sign}{integral}.{rest:017}");
                text.trim_end_matches('0').trim_end_matches('.').to_string()
            }
        };
        text.into()
    }
}

/// Parses a decimal into rounded units of 10^-17. Returns `None` if it is too large.
fn parse_exact(text: &str) -> Option<i128> {
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (negative, digits) = match mantissa.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, mantissa.strip_prefix('+').unwrap_or(mantissa)),
    };
    let (integral, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mut shift = exponent
        .checked_add(DECIMAL_PLACES as i32)?
        .checked_sub(i32::try_from(fraction.len()).ok()?)?;
    let mut digits = format!("{integral}{fraction}");
    let mut rounds_up = false;
    while shift < 0 && !digits.is_empty() {
        rounds_up = digits.pop() >= Some('5');
        shift += 1;
    }
    let units: i128 = if digits.is_empty() { 0 } else { digits.parse().ok()? };
    let units = match units {
        0 => 0,
        units => units.checked_mul(10_i128.checked_pow(u32::try_from(shift).ok()?)?)?,
    };
    let units = units.checked_add(i128::from(rounds_up && shift == 0))?;
    (units <= EXACT_MAX * UNIT).then_some(if negative { -units } else { units })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_parse_only_in_canonical_form() {
        for (text, number) in [
            ("0", Some(0)),
            ("-7", Some(-7)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("99999999999999999999", None),
            ("01", None),
            ("-0", None),
            ("+1", None),
            (" 1", None),
            ("1 ", None),
            ("-", None),
            ("", None),
            ("1.0", None),
        ] {
            assert_eq!(parse_integer(text.as_bytes()), number, "{text}");
        }
    }

    #[test]
    fn floats_are_added_as_decimals() {
        for (left, right, sum) in [
            ("0.1", "0.2", "0.3"),
            ("3.0", "1.1", "4.1"),
            ("5.0e3", "2.0e2", "5200"),
            ("10.50", "-0.1", "10.4"),
            ("1", "-1.00", "0"),
            ("-0.5", "0.25", "-0.25"),
            ("1e-17", "0", "0.00000000000000001"),
            ("5e-18", "0", "0.00000000000000001"),
            ("4e-400", "1", "1"),
            ("17179869184", "1.5", "17179869185.5"),
            ("1e30", "0", "1000000000000000000000000000000"),
            ("1e20", "1e20", "200000000000000000000"),
            (".5", "5.", "5.5"),
        ] {
            let [left, right] =
                [left, right].map(|text| RedisFloat::parse(text.as_bytes()).expect(text));
            assert_eq!(left.checked_add(right).map(RedisFloat::to_bytes), Some(sum.into()));
        }
        for text in ["", " 1", "1 ", "abc", "1e", "nan", "0x10", "1\0", "--1", ".", "e5"] {
            assert_eq!(RedisFloat::parse(text.as_bytes()), None, "{text}");
        }
        let inf = RedisFloat::parse(b"inf").expect("infinity parses");
        assert_eq!(inf.checked_add(RedisFloat::from_integer(1)), None);
        assert_eq!(RedisFloat::from_integer(i128::from(i64::MAX)).to_bytes(), i64::MAX.to_string());
    }
}
