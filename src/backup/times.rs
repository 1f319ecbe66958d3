//! Parses the times, revisions and durations that users type.

use std::time::Duration;

use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo};
use norn_archive::{Target, Timestamp};

#[derive(Debug, thiserror::Error)]
pub enum TimeError {
    #[error(
        "expected a revision, `latest`, `2026-12-25T14:05:00Z`, `2026-12-25 14:05` or `10m ago`"
    )]
    UnknownForm,
    #[error("the time of day is missing, as in `2026-12-25 14:05`")]
    NoTimeOfDay,
    #[error("{0}; add an offset, such as Z or +01:00")]
    UnknownZone(#[source] jiff::Error),
    #[error("the local clock skipped or repeated this time: add an offset, such as Z or +01:00")]
    Ambiguous,
    #[error("expected a positive duration, such as 30s, 1h30m or 7d")]
    InvalidDuration,
}

/// Parses a point in history. A time without an offset is in the zone that `local_zone` returns.
pub fn parse_target(
    text: &str,
    now: Timestamp,
    local_zone: impl FnOnce() -> Result<TimeZone, jiff::Error>,
) -> Result<Target, TimeError> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
    if text == "latest" {
        return Ok(Target::Latest);
    }
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        let revision = text.parse().ok().filter(|revision| *revision > 0);
        return revision.map(Target::Revision).ok_or(TimeError::UnknownForm);
    }
    if let Some(age) = text.strip_suffix(" ago") {
        let age = u64::try_from(parse_duration(age)?.as_millis()).unwrap_or(u64::MAX);
        return Ok(Target::Time(Timestamp(now.0.saturating_sub(age))));
    }
    let text = text.replace(" utc", "z").replace(" z", "z").replace(" +", "+").replace(" -", "-");
    let text = text.to_uppercase();
    let pieces = Pieces::parse(&text).map_err(|_| TimeError::UnknownForm)?;
    let time = pieces.time().ok_or(TimeError::NoTimeOfDay)?;
    let zone = match (pieces.to_numeric_offset(), pieces.to_time_zone()) {
        (Some(offset), _) => Ok(offset.to_time_zone()),
        (None, Ok(Some(zone))) => Ok(zone),
        (None, Ok(None)) => local_zone(),
        (None, Err(error)) => Err(error),
    };
    let zone = zone.map_err(TimeError::UnknownZone)?;
    let instant = zone.to_ambiguous_timestamp(pieces.date().to_datetime(time)).unambiguous();
    let instant = instant.map_err(|_| TimeError::Ambiguous)?;
    Ok(Target::Time(Timestamp(u64::try_from(instant.as_millisecond()).unwrap_or(0))))
}

/// Parses a positive duration. A day has 24 hours.
pub fn parse_duration(text: &str) -> Result<Duration, TimeError> {
    let span = text.trim().parse::<Span>().ok();
    let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    let duration = duration.and_then(|duration| Duration::try_from(duration).ok());
    let duration = duration.filter(|duration| !duration.is_zero());
    duration.ok_or(TimeError::InvalidDuration)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-25T13:05:00Z.
    const INSTANT: u64 = 1_798_203_900_000;

    fn parse(text: &str) -> Result<Target, TimeError> {
        parse_target(text, Timestamp(INSTANT + 600_000), || {
            TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3")
        })
    }

    #[test]
    fn spellings_of_one_instant_agree() {
        for text in [
            "2026-12-25T13:05:00Z",
            "2026-12-25t13:05:00.000z",
            "2026-12-25T13:05:00.000999999+00:00",
            "2026-12-25T08:05:00-05:00",
            "2026-12-25 14:05",
            " 2026-12-25\u{a0} 14:05:00\r\n",
            "2026-12-25 13:05 UTC",
            "2026-12-25 14:05:00 +0100",
            "10m ago",
            "10 Minutes Ago",
            "9m60s ago",
        ] {
            assert_eq!(parse(text).ok(), Some(Target::Time(Timestamp(INSTANT))), "{text}");
        }
        assert_eq!(
            parse(&Timestamp(INSTANT + 7).to_string()).ok(),
            Some(Target::Time(Timestamp(INSTANT + 7)))
        );
        assert_eq!(parse("42").unwrap(), Target::Revision(42));
        assert_eq!(parse("Latest").unwrap(), Target::Latest);
    }

    #[test]
    fn ambiguous_times_are_rejected() {
        for (text, problem) in [
            ("2026-10-25 02:30", "skipped or repeated"),
            ("2026-03-29 02:30", "skipped or repeated"),
            ("2026-12-25", "time of day is missing"),
            ("14:05", "expected a revision"),
            ("01/02/2026 14:05", "expected a revision"),
            ("2026-12-25 2:05 pm", "expected a revision"),
            ("2026-12-25 14:05 CST", "expected a revision"),
            ("10m", "expected a revision"),
            ("0", "expected a revision"),
            ("", "expected a revision"),
            ("1 month ago", "positive duration"),
            ("-5m ago", "positive duration"),
        ] {
            assert!(parse(text).is_err_and(|error| error.to_string().contains(problem)), "{text}");
        }
    }

    #[test]
    fn durations_have_days_and_need_a_unit() {
        for (text, seconds) in [("7d", 604_800), ("1w", 604_800), ("1h30m", 5400), ("1.5h", 5400)] {
            assert_eq!(parse_duration(text).ok(), Some(Duration::from_secs(seconds)), "{text}");
        }
        assert!(["7", "0s", "-1h", "1y", "1M"].iter().all(|text| parse_duration(text).is_err()));
    }
}
