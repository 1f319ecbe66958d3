//! Timestamps of log lines.

use std::time::Duration;

/// Formats a log timestamp such as `2026-11-21T08:45:29.244330Z`.
pub fn timestamp(since_epoch: Duration) -> String {
    let seconds = since_epoch.as_secs();
    let days = (seconds / 86_400) as i64;
    let second = seconds % 86_400;

    // The date is computed in a calendar whose year starts in March.
    let days_since_year_zero = days + 719_468;
    let era = days_since_year_zero.div_euclid(146_097);
    let day_of_era = days_since_year_zero.rem_euclid(146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted + 2) / 5 + 1;
    let month = if shifted < 10 { shifted + 3 } else { shifted - 9 };
    let year = year_of_era + era * 400 + i64::from(month <= 2);

    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{:06}Z",
        second / 3600,
        second / 60 % 60,
        second % 60,
        since_epoch.subsec_micros()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_rfc3339_with_microseconds() {
        assert_eq!(
            timestamp(Duration::from_micros(1_795_250_729_244_330)),
            "2026-11-21T08:45:29.244330Z"
        );
        let leap_day = Duration::new(951_827_696, 5_000);
        assert_eq!(timestamp(leap_day), "2000-02-29T12:34:56.000005Z");
        assert_eq!(timestamp(Duration::ZERO), "1970-01-01T00:00:00.000000Z");
    }
}
