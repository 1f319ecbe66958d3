//! Timestamps as Go writes them.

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

/// Parses a time in Go's JSON, which is RFC 3339, into the time since the Unix epoch. `None` if the
/// text is malformed, or the time is earlier.
pub fn parse_timestamp(text: &str) -> Option<Duration> {
    let field = |start: usize, len: usize| text.get(start..start + len)?.parse::<u16>().ok();
    let [year, month, day, hour, minute, second] =
        [(0, 4), (5, 2), (8, 2), (11, 2), (14, 2), (17, 2)]
            .map(|(start, len)| field(start, len).map(i64::from));

    let rest = text.get(19..)?;
    let (fraction, zone) = rest.split_at(rest.find(['Z', '+', '-'])?);
    let fraction = Duration::try_from_secs_f64(format!("0{fraction}").parse().ok()?).ok()?;

    let seconds =
        days_since_epoch(year?, month?, day?) * 86_400 + hour? * 3600 + minute? * 60 + second?
            - zone_offset(zone)?;
    Duration::from_secs(u64::try_from(seconds).ok()?).checked_add(fraction)
}

/// The seconds by which a zone such as `Z` or `+05:30` is ahead of UTC.
fn zone_offset(zone: &str) -> Option<i64> {
    if zone == "Z" {
        return Some(0);
    }

    let (hours, minutes) = zone.get(1..)?.split_once(':')?;
    let minutes =
        i64::from(hours.parse::<u8>().ok()?) * 60 + i64::from(minutes.parse::<u8>().ok()?);
    Some(if zone.starts_with('-') { -minutes * 60 } else { minutes * 60 })
}

/// The inverse of the calendar in [`timestamp`].
fn days_since_epoch(year: i64, month: i64, day: i64) -> i64 {
    let year = year - i64::from(month <= 2);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;

    365 * year + year / 4 - year / 100 + year / 400 + day_of_year - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_what_it_formats_and_other_zones() {
        for seconds in [0, 951_827_696, 1_795_250_729, 4_107_542_400] {
            let time = Duration::new(seconds, 250_000_000);
            assert_eq!(parse_timestamp(&timestamp(time)), Some(time));
        }

        assert_eq!(parse_timestamp("1970-01-01T00:00:00-05:30"), Some(Duration::from_secs(19_800)));
        for malformed in ["", "1970-01-01T00:00:00", "1970-01-01T00:00:00+01:00", "1970-01-01Té"] {
            assert_eq!(parse_timestamp(malformed), None, "{malformed}");
        }
    }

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
