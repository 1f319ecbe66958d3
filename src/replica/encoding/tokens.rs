//! The items of MessagePack, without the types that they belong to.

use std::collections::BTreeMap;

use rmp::Marker;

use super::DecodeError;

/// The byte of a `Some` around a `nil`.
pub(super) const SOME: Marker = Marker::Reserved;

/// The longest token: a marker and eight bytes.
pub(super) const TOKEN_BYTES_MAX: usize = 9;

#[derive(Clone, Copy)]
pub(super) enum Token {
    Nil,
    Some,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    F32(f32),
    F64(f64),
    /// This many bytes follow.
    Str(usize),
    Bytes(usize),
    /// This many values follow.
    Array(usize),
    /// This many keys follow, each with its value.
    Map(usize),
}

/// The input that has not been read yet.
pub(super) struct Tokens<'a>(pub(super) &'a [u8]);

impl<'a> Tokens<'a> {
    pub(super) fn read(&mut self) -> Result<Token, DecodeError> {
        let [marker] = self.array()?;

        Ok(match Marker::from_u8(marker) {
            Marker::Null => Token::Nil,
            SOME => Token::Some,
            Marker::False => Token::Bool(false),
            Marker::True => Token::Bool(true),
            Marker::FixPos(value) => Token::Unsigned(value.into()),
            Marker::U8 => Token::Unsigned(u8::from_be_bytes(self.array()?).into()),
            Marker::U16 => Token::Unsigned(u16::from_be_bytes(self.array()?).into()),
            Marker::U32 => Token::Unsigned(u32::from_be_bytes(self.array()?).into()),
            Marker::U64 => Token::Unsigned(u64::from_be_bytes(self.array()?)),
            Marker::FixNeg(value) => Token::Signed(value.into()),
            Marker::I8 => Token::Signed(i8::from_be_bytes(self.array()?).into()),
            Marker::I16 => Token::Signed(i16::from_be_bytes(self.array()?).into()),
            Marker::I32 => Token::Signed(i32::from_be_bytes(self.array()?).into()),
            Marker::I64 => Token::Signed(i64::from_be_bytes(self.array()?)),
            Marker::F32 => Token::F32(f32::from_be_bytes(self.array()?)),
            Marker::F64 => Token::F64(f64::from_be_bytes(self.array()?)),
            Marker::FixStr(len) => Token::Str(len.into()),
            Marker::Str8 => Token::Str(self.length(1)?),
            Marker::Str16 => Token::Str(self.length(2)?),
            Marker::Str32 => Token::Str(self.length(4)?),
            Marker::Bin8 => Token::Bytes(self.length(1)?),
            Marker::Bin16 => Token::Bytes(self.length(2)?),
            Marker::Bin32 => Token::Bytes(self.length(4)?),
            Marker::FixArray(len) => Token::Array(len.into()),
            Marker::Array16 => Token::Array(self.length(2)?),
            Marker::Array32 => Token::Array(self.length(4)?),
            Marker::FixMap(len) => Token::Map(len.into()),
            Marker::Map16 => Token::Map(self.length(2)?),
            Marker::Map32 => Token::Map(self.length(4)?),
            _ => return Err(DecodeError("the value has an extension of MessagePack".to_owned())),
        })
    }

    #[inline]
    pub(super) fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        self.0.split_off(..len).ok_or_else(ends_early)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        Ok(self.take(N)?.try_into().expect("it has that length"))
    }

    fn length(&mut self, width: usize) -> Result<usize, DecodeError> {
        Ok(self.take(width)?.iter().fold(0, |len, byte| len << 8 | usize::from(*byte)))
    }

    /// Reads a value that has been decoded before, so that its depth is within the limit. Returns
    /// it if it is a string.
    fn count_keys(
        &mut self,
        depth: usize,
        keys: &mut BTreeMap<(usize, &'a str), usize>,
    ) -> Result<Option<&'a str>, DecodeError> {
        match self.read()? {
            Token::Str(len) => return to_str(self.take(len)?).map(Some),
            Token::Bytes(len) => _ = self.take(len)?,
            Token::Some => _ = self.count_keys(depth, keys)?,
            Token::Array(len) => {
                for _ in 0..len {
                    self.count_keys(depth + 1, keys)?;
                }
            }
            Token::Map(len) => {
                for _ in 0..len {
                    if let Some(key) = self.count_keys(depth + 1, keys)? {
                        *keys.entry((depth, key)).or_default() += 1;
                    }
                    self.count_keys(depth + 1, keys)?;
                }
            }
            _ => {}
        }
        Ok(None)
    }
}

pub(super) fn to_str(bytes: &[u8]) -> Result<&str, DecodeError> {
    str::from_utf8(bytes).map_err(serde::de::Error::custom)
}

#[cold]
pub(super) fn ends_early() -> DecodeError {
    DecodeError("the value ends early".to_owned())
}

/// Refuses a `copy` that lacks a field of the `original`.
pub(super) fn check_has_all_fields(copy: &[u8], original: &[u8]) -> Result<(), DecodeError> {
    if copy == original {
        return Ok(());
    }

    let (mut kept, mut sent) = (BTreeMap::new(), BTreeMap::new());
    Tokens(copy).count_keys(0, &mut kept)?;
    Tokens(original).count_keys(0, &mut sent)?;

    let lost = sent.into_iter().find(|(key, count)| kept.get(key) < Some(count));
    lost.map_or(Ok(()), |((_, name), _)| Err(unknown_field(name)))
}

pub(super) fn unknown_field(name: &str) -> DecodeError {
    DecodeError(format!("unknown field `{name:.100}`"))
}

/// The name of an enum's variant. A message can show it without revealing the user's data.
pub(crate) fn variant_name(value: &[u8]) -> Option<&str> {
    let mut tokens = Tokens(value);

    let name = match tokens.read().ok()? {
        Token::Map(1) => tokens.read().ok()?,
        other => other,
    };
    let Token::Str(len) = name else { return None };
    let name = to_str(tokens.take(len).ok()?).ok()?;

    let is_identifier = name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
    (is_identifier && name.len() <= 64).then_some(name)
}
