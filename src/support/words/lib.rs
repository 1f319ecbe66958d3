//! A binary encoding of a member's state. Integers and strings are encoded as in bincode 2, and
//! everything else as its fields in order.
//!
//! This encoding is for recordings, not for stored data: see `norn_flight::VERSION`. Adding,
//! removing or reordering a field or a variant changes it.

mod image;
mod numbers;
mod primitives;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub use bytes::Bytes;
/// Implements the trait for a struct or an enum. A variant is encoded as its position, in one byte,
/// and its fields. A field with `#[codec(skip)]` is not encoded, and is decoded as its default.
///
/// ```
/// use norn_words::Codec;
///
/// #[derive(Codec, Debug, PartialEq)]
/// enum Shape {
///     Empty,
///     Circle(u8),
///     Box { width: u8, #[codec(skip)] is_drawn: bool, height: u8 },
/// }
///
/// let mut out = Vec::new();
/// Shape::Box { width: 5, is_drawn: true, height: 7 }.put(&mut out);
/// assert_eq!(out, [2, 5, 7]);
/// let decoded = Shape::take(&mut out.into());
/// assert_eq!(decoded, Ok(Shape::Box { width: 5, is_drawn: false, height: 7 }));
/// assert!(Shape::take(&mut vec![3].into()).is_err());
/// ```
pub use norn_derive::Codec;

pub use image::Image;
pub use primitives::{
    VARINT_BYTES_MAX, VarintError, mix64, put_varint, read_varint, splitmix64, varint_len,
};

/// The bytes are not a valid encoding. A string or list may not be longer than the remaining input,
/// so a corrupt length allocates no memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodeError(pub String);

impl std::fmt::Display for DecodeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for DecodeError {}

/// A value that can be encoded and decoded.
pub trait Codec: Sized {
    /// Appends the encoding of this value to `out`.
    fn put(&self, out: &mut Vec<u8>);
    /// Decodes a value from the front of `from`.
    ///
    /// # Errors
    /// The bytes are not a valid encoding of this type.
    fn take(from: &mut Bytes) -> Result<Self, DecodeError>;
}

impl Codec for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        out.extend_from_slice(self);
    }

    fn take(from: &mut Bytes) -> Result<Bytes, DecodeError> {
        let len = usize::take(from)?;
        if len > from.len() {
            return Err(DecodeError(format!(
                "length is {len} bytes, but only {} are left",
                from.len()
            )));
        }
        Ok(from.split_to(len))
    }
}

impl Codec for String {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(from: &mut Bytes) -> Result<String, DecodeError> {
        String::from_utf8(Bytes::take(from)?.into()).map_err(|error| DecodeError(error.to_string()))
    }
}

impl Codec for Arc<str> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(from: &mut Bytes) -> Result<Arc<str>, DecodeError> {
        String::take(from).map(Arc::from)
    }
}

impl<T: Codec> Codec for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(from: &mut Bytes) -> Result<Vec<T>, DecodeError> {
        let len = usize::take(from)?;
        // Each element takes at least one byte.
        if len > from.len() {
            return Err(DecodeError(format!(
                "length is {len} elements, but only {} bytes are left",
                from.len()
            )));
        }
        (0..len).map(|_| T::take(from)).collect()
    }
}

impl<T: Codec> Codec for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(from: &mut Bytes) -> Result<Option<T>, DecodeError> {
        Ok(if bool::take(from)? { Some(T::take(from)?) } else { None })
    }
}

impl<T: Codec, E: Codec> Codec for Result<T, E> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_ok().put(out);
        match self {
            Ok(value) => value.put(out),
            Err(error) => error.put(out),
        }
    }

    fn take(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(if bool::take(from)? { Ok(T::take(from)?) } else { Err(E::take(from)?) })
    }
}

impl Codec for () {
    fn put(&self, _: &mut Vec<u8>) {}

    fn take(_: &mut Bytes) -> Result<(), DecodeError> {
        Ok(())
    }
}

/// For the few static strings that describe a failed action. A decoded string is leaked, which is
/// acceptable because a recording has only a handful.
impl Codec for &'static str {
    fn put(&self, out: &mut Vec<u8>) {
        (*self).to_owned().put(out);
    }

    fn take(from: &mut Bytes) -> Result<Self, DecodeError> {
        String::take(from).map(|text| &*text.leak())
    }
}

impl Codec for Box<[u8]> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        out.extend_from_slice(self);
    }

    fn take(from: &mut Bytes) -> Result<Box<[u8]>, DecodeError> {
        Bytes::take(from).map(|bytes| bytes[..].into())
    }
}

impl<A: Codec, B: Codec> Codec for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(from: &mut Bytes) -> Result<(A, B), DecodeError> {
        Ok((A::take(from)?, B::take(from)?))
    }
}

impl<T: Codec> Codec for VecDeque<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(from: &mut Bytes) -> Result<VecDeque<T>, DecodeError> {
        Vec::take(from).map(VecDeque::from)
    }
}

impl<T: Codec + Ord> Codec for BTreeSet<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(from: &mut Bytes) -> Result<BTreeSet<T>, DecodeError> {
        Ok(Vec::take(from)?.into_iter().collect())
    }
}

impl<K: Codec + Ord, V: Codec> Codec for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn take(from: &mut Bytes) -> Result<BTreeMap<K, V>, DecodeError> {
        Ok(Vec::<(K, V)>::take(from)?.into_iter().collect())
    }
}

impl<T: Codec> Codec for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (**self).put(out);
    }

    fn take(from: &mut Bytes) -> Result<Box<T>, DecodeError> {
        T::take(from).map(Box::new)
    }
}

impl<T: Codec> Codec for Arc<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (**self).put(out);
    }

    fn take(from: &mut Bytes) -> Result<Arc<T>, DecodeError> {
        T::take(from).map(Arc::new)
    }
}

impl<A: Codec, B: Codec, C: Codec> Codec for (A, B, C) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
        self.2.put(out);
    }

    fn take(from: &mut Bytes) -> Result<(A, B, C), DecodeError> {
        Ok((A::take(from)?, B::take(from)?, C::take(from)?))
    }
}
