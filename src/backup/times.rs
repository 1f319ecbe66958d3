//! Parses the times, revisions and durations that users type.

use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::civil::DateTime;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo};
use norn_archive::{Target, Timestamp};

/// The forms of a time, for `strptime`, in which a space also stands for none. Each has one of
/// [`CLOCKS`] and one of [`ZONES`]. A date of numbers begins with the year, because 01/02/2026 has
/// two readings.
const LAYOUTS: [&str; 10] = [
    "%Y-%m-%dT{clock}{zone}",
    "%Y-%m-%d {clock}{zone}",
    "%Y/%m/%d {clock}{zone}",
    // These are printed by `date` in English locales, by `date -R`, by git and by systemd.
    "%a %b %d {clock}{zone} %Y",
    "%a %d %b {clock}{zone} %Y",
    "%a %d %b %Y {clock}{zone}",
    "%A %d %B %Y {clock}{zone}",
    "%a, %d %b %Y {clock}{zone}",
    "%a %b %d {clock} %Y{zone}",
    "%a %Y-%m-%d {clock}{zone}",
];
/// Those with AM or PM come first, because `%Q` would take that word for a zone.
const CLOCKS: [&str; 5] = ["%I:%M:%S%.f %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M:%S,%f", "%H:%M"];
/// `%Q` is any name, or an offset.
const ZONES: [&str; 6] = ["", " %z", " %:::z", " %Q", "[%Q]", "%:z[%Q]"];
const UTC_NAMES: [&str; 3] = ["Z", "UTC", "GMT"];

/// An earlier year is a day or a month in the wrong place.
const FIRST_YEAR: i16 = 1970;
/// The offsets of all time zones, in seconds. Any other is a mistyped time, as in `14:05-18`.
const OFFSETS: RangeInclusive<i32> = -12 * 3600..=14 * 3600;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TimeError {
    #[error(
        "expected a revision, `latest`, `10m ago`, or a date and a time of day, such as \
         `2026-12-25T14:05:00Z` or `2026-12-25 14:05`"
    )]
    UnknownForm,
    #[error("{0}; add an offset, such as Z or +01:00")]
    UnknownZone(#[source] jiff::Error),
    #[error("the local clock skipped or repeated this time: add an offset, such as Z or +01:00")]
    Ambiguous,
    #[error(
        "{0} is not the local time zone at that time, and abbreviations are not unique: replace it \
         with an offset, such as +01:00"
    )]
    ForeignAbbreviation(String),
    #[error("no time zone has this offset: write the time of day with colons, as in 14:05:18")]
    ImpossibleOffset,
    #[error("that date is on another day of the week: correct one of them")]
    WrongWeekday,
    #[error("that time zone has another offset at that time: correct or remove one of them")]
    WrongOffset,
    #[error("M may mean months or minutes: write m for minutes, or the number of days, as in 30d")]
    MonthOrMinute,
    #[error("expected a positive duration, such as 30s, 1h30m or 7d")]
    InvalidDuration,
}

/// Parses a point in history. A time without an offset is in the zone that `local_zone` returns.
pub(crate) fn parse_target(
    text: &str,
    now: Timestamp,
    local_zone: impl FnOnce() -> Result<TimeZone, jiff::Error>,
) -> Result<Target, TimeError> {
    let words: Vec<&str> = norn_go::text::trim(text).split_whitespace().collect();
    let typed = words.join(" ");
    let text = typed.to_lowercase();

    if text == "latest" {
        return Ok(Target::Latest);
    }
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        let revision = text.parse().ok().filter(|revision| *revision > 0);
        return revision.map(Target::Revision).ok_or(TimeError::UnknownForm);
    }
    if let Some(age) = text.strip_suffix(" ago") {
        if typed.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
            return Err(TimeError::MonthOrMinute);
        }

        let age = u64::try_from(parse_duration(age)?.as_millis()).unwrap_or(u64::MAX);
        return Ok(Target::Time(Timestamp(now.0.saturating_sub(age))));
    }

    let instant = parse_time(&text, local_zone)?;
    Ok(Target::Time(Timestamp(u64::try_from(instant.as_millisecond()).unwrap_or(0))))
}

fn parse_time(
    text: &str,
    local_zone: impl FnOnce() -> Result<TimeZone, jiff::Error>,
) -> Result<jiff::Timestamp, TimeError> {
    let mut parsed = parse_fields(text).ok_or(TimeError::UnknownForm)?;

    // jiff would report a wrong weekday like any other invalid date.
    let weekday = parsed.weekday();
    parsed.set_weekday(None);
    let datetime = parsed.to_datetime().map_err(|_| TimeError::UnknownForm)?;
    if weekday.is_some_and(|typed| typed != datetime.weekday()) {
        return Err(TimeError::WrongWeekday);
    }

    let name = parsed.iana_time_zone();
    let is_utc = name.is_some_and(|name| UTC_NAMES.contains(&name));
    let zone = match (parsed.offset(), name) {
        (Some(offset), _) if is_utc && !offset.is_zero() => return Err(TimeError::UnknownForm),
        (Some(offset), Some(name)) if name.contains('/') => {
            let zone = TimeZone::get(name).map_err(TimeError::UnknownZone)?;
            let instant = offset.to_timestamp(datetime).map_err(|_| TimeError::UnknownForm)?;

            return (zone.to_offset(instant) == offset)
                .then_some(instant)
                .ok_or(TimeError::WrongOffset);
        }
        (Some(offset), _) if is_zone_offset(offset.seconds()) => Ok(offset.to_time_zone()),
        (Some(_), _) => return Err(TimeError::ImpossibleOffset),
        (None, _) if is_utc => Ok(TimeZone::UTC),
        (None, Some(name)) if name.contains('/') => TimeZone::get(name),
        (None, Some(abbreviation)) => {
            let zone = local_zone().map_err(TimeError::UnknownZone)?;
            return resolve_abbreviation(&zone, datetime, abbreviation.to_owned());
        }
        (None, None) => local_zone(),
    };

    let zone = zone.map_err(TimeError::UnknownZone)?;
    zone.to_ambiguous_timestamp(datetime).unambiguous().or(Err(TimeError::Ambiguous))
}

fn parse_fields(text: &str) -> Option<BrokenDownTime> {
    let mut words: Vec<String> = text.split(' ').map(str::to_uppercase).collect();

    // Go appends a reading of the monotonic clock.
    words.pop_if(|word| word.starts_with("M="));

    // A zone without a name is printed as its hours, such as `+03`, by Go after the same offset.
    for word in words.iter_mut().filter(|word| word.len() == 3 && word.starts_with(['+', '-'])) {
        word.push_str("00");
    }
    words.dedup_by(|word, previous| word == previous && word.starts_with(['+', '-']));

    // Go prints the zone's abbreviation after its offset.
    if matches!(&words[..], [.., offset, name] if is_abbreviation_of(name, offset)) {
        words.pop();
    }

    // An offset in brackets would replace the one before them.
    let text = words.join(" ");
    if !has_whole_clock_fields(&text) || text.contains("[+") || text.contains("[-") {
        return None;
    }

    let with_clocks = |layout: &'static str| CLOCKS.map(|clock| layout.replace("{clock}", clock));
    let with_zones = |layout: String| ZONES.map(|zone| layout.replace("{zone}", zone));
    let mut patterns = LAYOUTS.into_iter().flat_map(with_clocks).flat_map(with_zones);

    let parsed = patterns.find_map(|pattern| BrokenDownTime::parse(pattern, &text).ok())?;
    let has_stray_meridiem = matches!(parsed.iana_time_zone(), Some("AM" | "PM"));

    (parsed.year()? >= FIRST_YEAR && !has_stray_meridiem).then_some(parsed)
}

/// An abbreviation has at least three letters, which tells it from AM and PM.
fn is_abbreviation_of(name: &str, offset: &str) -> bool {
    let is_abbreviation = name.len() >= 3 && name.bytes().all(|byte| byte.is_ascii_alphabetic());
    let is_contradicted = UTC_NAMES.contains(&name) && offset != "+0000";

    is_abbreviation && offset.starts_with(['+', '-']) && !is_contradicted
}

/// `strptime` would read a cut `14:5` as 14:05, and `12-114:05` as the 11th at 04:05.
fn has_whole_clock_fields(text: &str) -> bool {
    text.match_indices(':').all(|(at, _)| {
        let digits_before = text[..at].bytes().rev().take_while(u8::is_ascii_digit).count();
        let digits_after = text[at + 1..].bytes().take_while(u8::is_ascii_digit).count();

        digits_before <= 2 && digits_after == 2
    })
}

/// Finds the instant at which the clock of `zone` showed `datetime` with this abbreviation. That
/// also tells apart the two passes through the hour that the end of daylight saving time repeats.
fn resolve_abbreviation(
    zone: &TimeZone,
    datetime: DateTime,
    abbreviation: String,
) -> Result<jiff::Timestamp, TimeError> {
    let candidates = zone.to_ambiguous_timestamp(datetime);
    let mut instants: Vec<_> =
        [candidates.earlier(), candidates.later()].into_iter().flatten().collect();
    instants.dedup();

    instants.retain(|instant| zone.to_datetime(*instant) == datetime);
    if instants.is_empty() {
        return Err(TimeError::Ambiguous);
    }

    instants.retain(|instant| {
        zone.to_offset_info(*instant).abbreviation().eq_ignore_ascii_case(&abbreviation)
    });
    match instants[..] {
        [] => Err(TimeError::ForeignAbbreviation(abbreviation)),
        [instant] => Ok(instant),
        _ => Err(TimeError::Ambiguous),
    }
}

/// Every zone's offset is a whole number of quarter hours.
fn is_zone_offset(seconds: i32) -> bool {
    OFFSETS.contains(&seconds) && seconds % (15 * 60) == 0
}

/// Parses a positive duration. A day has 24 hours.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, TimeError> {
    let span = norn_go::text::trim(text).parse::<Span>().ok();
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
    fn ambiguous_unit_and_contradicting_offset_are_refused() {
        assert!(matches!(parse("1M ago"), Err(TimeError::MonthOrMinute)));
        assert!(matches!(
            parse("2026-12-25T14:05+02:00[Europe/Berlin]"),
            Err(TimeError::WrongOffset)
        ));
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
            "2026-12-25T14:05:00+01:00[Europe/Berlin]",
            "2026-12-25 2:05:00.0001 PM",
            "Fri 25 Dec 13:05:00 GMT 2026",
            "Friday 25 December 2026 02:05:00 PM CET",
            "2026-12-25 14:05[Europe/Berlin]",
            "2026-12-25 14:05:00,000",
            "2026-12-25 08:05:00-05",
            "2026-12-25 8:05 -05:00",
            "2026-12-25T8:05:00-0500",
            "\u{feff}2026/12/25 14:05:00",
            "2026-12-25 2:05 pm",
            "2026-12-25 2:05PM",
            "2026-12-25 12:05 pm -0100",
            "2026-12-25 13:05:00 +0000 UTC",
            "2026-12-25 14:05:00.0001 +0100 CET m=+1.500000001",
            "2026-12-25 16:05:00 +0300 +03",
            "Fri Dec 25 13:05:00 UTC 2026",
            "Fri Dec 25 02:05:00 PM CET 2026",
            "Fri 25 Dec 2026 02:05:00 PM CET",
            "Fri Dec 25 16:05:00 +03 2026",
            "Fri Dec 25 14:05:00 2026 +0100",
            "Fri, 25 Dec 2026 13:05:00 GMT",
            "Fri 2026-12-25 14:05:00 CET",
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
    fn short_fields_midnight_and_the_repeated_hour_are_read() {
        for (text, iso) in [
            ("2020-3-2 9:05", "2020-03-02T08:05Z"),
            ("Mon Mar  2 12:05:00 AM UTC 2020", "2020-03-02T00:05Z"),
            ("2026-10-25 02:30 CEST", "2026-10-25T00:30Z"),
            ("2026-10-25 02:30 CET", "2026-10-25T01:30Z"),
        ] {
            assert_eq!(parse(text).unwrap(), parse(iso).unwrap(), "{text}");
        }
    }

    #[test]
    fn ambiguous_times_are_rejected() {
        for (text, problem) in [
            ("2026-10-25 02:30", "skipped or repeated"),
            ("2026-03-29 02:30", "skipped or repeated"),
            ("2026-12-25", "a date and a time of day"),
            ("14:05", "a date and a time of day"),
            ("01/02/2026 14:05", "expected a revision"),
            ("2026-12-25 14:05 pm", "expected a revision"),
            ("2026-12-25 2:05 +0100 PM", "expected a revision"),
            ("2026-12-25 14:05 +0100 +0500", "expected a revision"),
            ("2026-12-25 14:05+01:00[+05:00]", "expected a revision"),
            ("2026-12-25 2:05 +0100 p.m.", "expected a revision"),
            ("2026-12-114:05", "expected a revision"),
            ("2026-12-25 14:5", "expected a revision"),
            ("2026-12-25 14:05 m=1 +0900", "expected a revision"),
            ("2026-12-25 14:05 +0100 UTC", "expected a revision"),
            ("2026-12-25 14:05 UTC+1", "UTC+1 is not the local time zone"),
            ("2026-12-25 14.05", "expected a revision"),
            ("25-12-26 14:05", "expected a revision"),
            ("Dec 25 14:05:00", "expected a revision"),
            ("2026-12-25 14:05 CST", "CST is not the local time zone"),
            ("2026-12-25 14:05 CEST", "CEST is not the local time zone"),
            ("2026-03-29 02:30 CET", "skipped or repeated"),
            ("2026-12-25 15-18", "expected a revision"),
            ("2026-12-25 09-05", "expected a revision"),
            ("2026-12-25T09-05-00Z", "expected a revision"),
            ("2026-12-25 14:05-18", "no time zone has this offset"),
            ("2026-12-25 09:05-10:05", "no time zone has this offset"),
            ("Mon Dec 25 13:05:00 UTC 2026", "another day of the week"),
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
