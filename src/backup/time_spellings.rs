//! Rewrites a date and time in ISO 8601, as people type them and as logs and `date` print them.
//! Only the spelling changes here. The values are validated when the result is parsed.

use std::collections::VecDeque;

const MONTHS: [&str; 12] = [
    "JANUARY",
    "FEBRUARY",
    "MARCH",
    "APRIL",
    "MAY",
    "JUNE",
    "JULY",
    "AUGUST",
    "SEPTEMBER",
    "OCTOBER",
    "NOVEMBER",
    "DECEMBER",
];
const WEEKDAYS: [&str; 7] =
    ["MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY", "SUNDAY"];
const UTC_NAMES: [&str; 3] = ["Z", "UTC", "GMT"];

#[derive(Debug, thiserror::Error)]
pub(crate) enum SpellingError {
    #[error(
        "expected a revision, `latest`, `2026-12-25T14:05:00Z`, `2026-12-25 14:05` or `10m ago`"
    )]
    UnknownForm,
    #[error("the date is missing, as in `2026-12-25 14:05`")]
    NoDate,
    #[error("the hyphen after the hour could begin minutes or an offset: use a colon, as in 14:05")]
    HyphenAfterHour,
}

/// A time in ISO 8601, and what was typed that this format has no place for.
pub(crate) struct IsoTime {
    pub(crate) text: String,
    /// Monday is 0.
    pub(crate) weekday: Option<usize>,
    /// The abbreviation of the time zone, such as `CET`, if there was no offset.
    pub(crate) abbreviation: Option<String>,
}

/// The words that have not been read yet.
type Words<'a> = VecDeque<&'a str>;

pub(crate) fn to_iso(text: &str) -> Result<IsoTime, SpellingError> {
    let text = text.to_uppercase();
    let mut words: Words = text.split_whitespace().map(|word| word.trim_end_matches(',')).collect();
    words.retain(|word| !word.is_empty());

    // Go appends a reading of the monotonic clock.
    if words.back().is_some_and(|word| word.starts_with("M=")) {
        words.pop_back();
    }

    let weekday = take_name(&mut words, &WEEKDAYS);
    let date = take_date(&mut words)?;
    if words.is_empty() {
        return Ok(IsoTime { text: date, weekday, abbreviation: None });
    }

    let clock = take_clock(&mut words)?;
    let (offset, abbreviation) = match *words.make_contiguous() {
        [] => ("", None),
        [name] if UTC_NAMES.contains(&name) => ("Z", None),
        [name] if is_letters(name) => ("", Some(name.to_owned())),
        [offset] if offset.starts_with(['+', '-', '[', 'Z']) => (offset, None),
        [offset, name] if is_offset_with_name(offset, name) => (offset, None),
        _ => return Err(SpellingError::UnknownForm),
    };

    Ok(IsoTime { text: format!("{date}T{clock}{offset}"), weekday, abbreviation })
}

/// Removes the first word that is one of `names` or its first three letters, and returns the index
/// of that name.
fn take_name(words: &mut Words, names: &[&str]) -> Option<usize> {
    let index_of = |word: &str| names.iter().position(|name| word == *name || word == &name[..3]);
    let position = words.iter().position(|word| index_of(word).is_some())?;

    index_of(words.remove(position)?)
}

/// Removes the first word that is a number with one of these numbers of digits.
fn take_number<'a>(words: &mut Words<'a>, lengths: &[usize]) -> Result<&'a str, SpellingError> {
    let position = words.iter().position(|word| is_digits(word) && lengths.contains(&word.len()));
    position.and_then(|position| words.remove(position)).ok_or(SpellingError::UnknownForm)
}

/// A date of numbers must begin with the year, because 01/02/2026 has two readings.
fn take_date(words: &mut Words) -> Result<String, SpellingError> {
    if let Some(month) = take_name(words, &MONTHS) {
        let day = take_number(words, &[1, 2])?;
        let year = take_number(words, &[4])?;
        return Ok(format!("{year}-{:02}-{day:0>2}", month + 1));
    }

    let mut date = words.pop_front().ok_or(SpellingError::UnknownForm)?;
    if date.split_once(':').is_some_and(|(hour, _)| is_digits(hour)) {
        return Err(SpellingError::NoDate);
    }

    if let Some((before, clock)) = date.split_once('T') {
        words.push_front(clock);
        date = before;
    }

    let fields: Vec<&str> = date.split(['-', '/']).collect();
    match fields[..] {
        [year, month, day] if year.len() == 4 => Ok(format!("{year}-{month:0>2}-{day:0>2}")),
        _ => Ok(date.to_owned()),
    }
}

/// Removes the time of day, and returns it with an hour of two digits, from 00 to 23.
fn take_clock(words: &mut Words) -> Result<String, SpellingError> {
    let word = words.pop_front().ok_or(SpellingError::UnknownForm)?;
    let is_clock = |character: char| matches!(character, '0'..='9' | ':' | '.' | ',');
    let suffix = word.trim_start_matches(is_clock);
    let clock = &word[..word.len() - suffix.len()];

    // ISO 8601 reads 15-18 as 15:00 at the offset -18, but in a file name it means 15:18.
    let is_whole_offset = suffix.contains(':') || suffix.get(1..5).is_some_and(is_digits);
    if clock.len() <= 2 && suffix.starts_with('-') && !is_whole_offset {
        return Err(SpellingError::HyphenAfterHour);
    }

    if !suffix.is_empty() {
        words.push_front(suffix);
    }

    let (hour, rest) = clock.split_at(clock.find(':').unwrap_or(clock.len()));
    let added_hours = match words.front() {
        Some(&"AM") => 0,
        Some(&"PM") => 12,
        _ if hour.len() == 1 && !rest.is_empty() => return Ok(format!("0{clock}")),
        _ => return Ok(clock.to_owned()),
    };
    words.pop_front();

    match hour.parse::<u8>() {
        Ok(hour @ 1..=12) => Ok(format!("{:02}{rest}", hour % 12 + added_hours)),
        _ => Err(SpellingError::UnknownForm),
    }
}

/// Go prints the zone after the offset: `+0100 CET`, or `+0300 +03` if the zone has no name.
fn is_offset_with_name(offset: &str, name: &str) -> bool {
    let Some(amount) = offset.strip_prefix(['+', '-']) else { return false };
    if UTC_NAMES.contains(&name) {
        return amount.trim_matches(['0', ':']).is_empty();
    }

    let is_abbreviation = is_letters(name) && name.len() >= 3;
    is_abbreviation || offset.starts_with(name)
}

fn is_digits(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_letters(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_alphabetic())
}
