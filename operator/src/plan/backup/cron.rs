//! Computes the longest interval of a cron schedule, which determines when a backup is overdue.
//! Kubernetes starts the runs.

use croner::parser::{CronParser, Seconds};
use croner::{CronPattern, Weekday};
use k8s_openapi::jiff::civil::{Date, date};

/// The calendar repeats after 28 years.
const CYCLE_DAYS: u32 = 28 * 365 + 7;
const MINUTES_PER_DAY: u32 = 24 * 60;

/// Returns the longest time between two runs in minutes, or `None` if the schedule is invalid or
/// never runs. Days and times of day are matched separately, because enumerating all runs of
/// `* * * * *` over a calendar cycle would take 15 million steps.
pub fn longest_interval(schedule: &str) -> Option<u32> {
    let pattern = parse(schedule)?;
    let runs_at = |minute: &u32| {
        pattern.hour_match(minute / 60).unwrap_or(false)
            && pattern.minute_match(minute % 60).unwrap_or(false)
    };
    let minutes: Vec<u32> = (0..MINUTES_PER_DAY).filter(runs_at).collect();
    let calendar = std::iter::successors(Some(date(2000, 1, 1)), |day| day.tomorrow().ok());
    let days = (0..CYCLE_DAYS).zip(calendar).filter(|(_, day)| runs_on(&pattern, *day));
    let mut days: Vec<u32> = days.map(|(number, _)| number).collect();
    days.push(days.first()? + CYCLE_DAYS);
    let overnight = longest_gap(&days) * MINUTES_PER_DAY + minutes.first()? - minutes.last()?;
    Some(overnight.max(longest_gap(&minutes)))
}

/// Parses as Kubernetes does: `5/15` and `?` are allowed in any field, and a list that contains a
/// wildcard is a wildcard.
fn parse(schedule: &str) -> Option<CronPattern> {
    let schedule = schedule.replace('?', "*");
    let is_wildcard = |field: &str| field.split(',').any(|part| matches!(part, "*" | "*/1"));
    let fields: Vec<&str> = schedule
        .split_whitespace()
        .map(|field| if is_wildcard(field) { "*" } else { field })
        .collect();
    let parser = CronParser::builder().seconds(Seconds::Disallowed).sloppy_ranges(true).build();
    Some(parser.parse(&fields.join(" ")).ok()?.pattern)
}

fn runs_on(pattern: &CronPattern, day: Date) -> bool {
    let weekday = Weekday::from_days_from_sunday(day.weekday().to_sunday_zero_offset() as u32);
    let month = day.month() as u32;
    pattern.month_match(month).unwrap_or(false)
        && pattern.day_match(day.year().into(), month, day.day() as u32, weekday).unwrap_or(false)
}

fn longest_gap(sorted: &[u32]) -> u32 {
    sorted.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_interval_matches_kubernetes_schedules() {
        let hours = |schedule: &str| longest_interval(schedule).map(|minutes| minutes.div_ceil(60));
        assert_eq!(longest_interval("*/15 * * * *"), Some(15));
        assert_eq!(longest_interval("0,10 * * * *"), Some(50));
        for (schedule, interval) in [
            ("@hourly", 1),
            ("30 4 * * *", 24),
            ("0 8-18/2 * * *", 14),
            ("0 4 * * mon-fri", 72),
            ("@weekly", 168),
            ("0 0 1 * *", 31 * 24),
            ("0 0 1,15 * 1", 168),
            ("@midnight", 24),
            ("0 2/6 ? ? *", 6),
            ("0 0 29 feb *", 1461 * 24),
            ("0 0 * * sun-tue", 5 * 24),
            ("0 0 */1 * 1", 168),
            // `*/2` is not a wildcard, so either day field may match: odd days and also Mondays.
            ("0 0 */2 * 1", 48),
        ] {
            assert_eq!(hours(schedule), Some(interval), "{schedule}");
        }
        for invalid in ["", "every day", "61 * * * *", "0 0 30 2 *", "*/0 * * * *", "@every 1h"] {
            assert_eq!(longest_interval(invalid), None, "{invalid}");
        }
    }
}
