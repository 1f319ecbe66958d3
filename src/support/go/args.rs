//! A program's arguments and environment. Go accepts any bytes there, whereas Norn's programs
//! require UTF-8 and report the offending argument. Keys and values may be arbitrary bytes, so
//! invalid bytes in them are escaped as private-use characters.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use crate::quote;

/// An argument or an environment variable is not UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotUtf8Error {
    #[error("argument {index} is not UTF-8 text: {}", quote(.value.as_bytes()))]
    Argument { index: usize, value: OsString },
    /// The message omits the value, which may be a secret.
    #[error("{name} is not UTF-8 text")]
    Variable { name: String, value: OsString },
}

/// Returns the program's name and arguments.
///
/// # Errors
/// An argument is not UTF-8. The message names the first one.
pub fn utf8_arguments() -> Result<Vec<String>, NotUtf8Error> {
    to_utf8_args(std::env::args_os())
}

/// Returns the program's name and arguments, with invalid UTF-8 escaped by [`escape_bytes`].
pub fn escaped_arguments() -> Vec<String> {
    std::env::args_os().map(|argument| escape_bytes(argument.as_bytes())).collect()
}

/// The first of the 256 private-use characters that represent raw bytes.
const ESCAPE_BASE: u32 = 0xf700;

fn escaped_byte(character: char) -> Option<u8> {
    u8::try_from(u32::from(character).checked_sub(ESCAPE_BASE)?).ok()
}

/// Converts bytes to a string that [`unescape_bytes`] turns back into them. Valid UTF-8 without
/// private-use characters is unchanged.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let mut word = String::with_capacity(bytes.len());
    let escaped = |byte: &u8| char::from_u32(ESCAPE_BASE + u32::from(*byte)).expect("a character");
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match escaped_byte(character) {
                None => word.push(character),
                // Escape this character too, or it would be decoded as a raw byte.
                Some(_) => {
                    word.extend(character.encode_utf8(&mut [0; 4]).as_bytes().iter().map(escaped));
                }
            }
        }
        word.extend(chunk.invalid().iter().map(escaped));
    }
    word
}

/// The inverse of [`escape_bytes`].
pub fn unescape_bytes(word: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(word.len());
    for character in word.chars() {
        match escaped_byte(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

fn to_utf8_args(words: impl Iterator<Item = OsString>) -> Result<Vec<String>, NotUtf8Error> {
    let text = |(index, word): (usize, OsString)| {
        word.into_string().map_err(|value| NotUtf8Error::Argument { index, value })
    };
    words.enumerate().map(text).collect()
}

/// Returns the environment variables whose names start with `prefix`. Other variables may contain
/// anything.
///
/// # Errors
/// A value is not UTF-8. The message names the first such variable.
pub fn utf8_env_vars(prefix: &str) -> Result<Vec<(String, String)>, NotUtf8Error> {
    env_vars(prefix, |_| true)
}

/// Like [`utf8_env_vars`], but only the variables that the program uses must be UTF-8. In the
/// others, invalid bytes are replaced.
///
/// # Errors
/// The value of a used variable is not UTF-8. The message names the first such variable.
pub fn env_vars(
    prefix: &str,
    is_used: impl Fn(&str) -> bool,
) -> Result<Vec<(String, String)>, NotUtf8Error> {
    filter_vars(prefix, is_used, std::env::vars_os())
}

fn filter_vars(
    prefix: &str,
    is_used: impl Fn(&str) -> bool,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, NotUtf8Error> {
    let own = variables.filter_map(|(name, value)| {
        let name = name.into_string().ok().filter(|name| name.starts_with(prefix))?;
        Some((name, value))
    });
    let text = |(name, value): (String, OsString)| match value.into_string() {
        Ok(value) => Ok((name, value)),
        Err(value) if is_used(&name) => Err(NotUtf8Error::Variable { name, value }),
        Err(value) => Ok((name, value.to_string_lossy().into_owned())),
    };
    own.map(text).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn escaping_round_trips_any_bytes() {
        let all: Vec<u8> = (0..=255).collect();
        let texts = ["", "caf\u{e9}", "\u{f700}\u{f7ff}x\u{f800}"];
        for bytes in texts.map(str::as_bytes).into_iter().chain([&all[..], b"k\xff", b"\xef\x9c"]) {
            assert_eq!(super::unescape_bytes(&escape_bytes(bytes)), bytes);
        }
        assert_eq!(escape_bytes("caf\u{e9}".as_bytes()), "caf\u{e9}");
    }

    #[test]
    fn invalid_utf8_errors_name_the_source() {
        let latin = || OsString::from_vec(b"caf\xe9".to_vec());
        let words = ["nornd".into(), "--name".into(), latin()];
        let error = to_utf8_args(words.into_iter()).unwrap_err();
        assert_eq!(error.to_string(), r#"argument 2 is not UTF-8 text: "caf\xe9""#);

        let variables = || vec![("MAIL".into(), latin()), ("ETCD_NAME".into(), "é".into())];
        let read = filter_vars("ETCD_", |_| true, variables().into_iter());
        assert_eq!(read, Ok(vec![("ETCD_NAME".into(), "é".into())]));
        let broken = variables().into_iter().chain([("ETCD_DATA_DIR".into(), latin())]);
        let error = filter_vars("ETCD_", |_| true, broken.clone()).unwrap_err();
        assert_eq!(error.to_string(), "ETCD_DATA_DIR is not UTF-8 text");
        assert_eq!(filter_vars("ETCD_", |_| false, broken).unwrap()[1].1, "caf\u{fffd}");
    }
}
