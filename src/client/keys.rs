//! Conversions to keys and values, and key ranges.

use std::ops::{Range, RangeFrom};

use bytes::Bytes;

/// A string or byte type that can be used as a key or value.
pub trait Binary {
    /// Converts the value to bytes, copying it if it is borrowed.
    fn into_bytes(self) -> Bytes;
}

macro_rules! binary {
    ($($type:ty: $self:ident => $bytes:expr;)*) => {
        $(impl Binary for $type {
            fn into_bytes($self) -> Bytes {
                $bytes
            }
        })*
    };
}

binary! {
    &str: self => Bytes::copy_from_slice(self.as_bytes());
    String: self => self.into();
    &String: self => Bytes::copy_from_slice(self.as_bytes());
    &[u8]: self => Bytes::copy_from_slice(self);
    Vec<u8>: self => self.into();
    &Vec<u8>: self => Bytes::copy_from_slice(self);
    Bytes: self => self;
    &Bytes: self => self.clone();
}

impl<const N: usize> Binary for &[u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

/// One key, or all keys of a range.
///
/// ```
/// use norn_client::{Keys, prefix};
///
/// let one: Keys = "jobs/1".into();
/// let some: Keys = ("jobs/1".."jobs/5").into(); // without jobs/5
/// let below = prefix("jobs/");
/// let all = Keys::all();
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Keys {
    pub(crate) first: Bytes,
    /// The exclusive end, as etcd's `range_end`. Empty: only `first`. A zero byte: all keys from
    /// `first` on.
    pub(crate) end: Bytes,
}

const NO_END: Bytes = Bytes::from_static(b"\0");

impl Keys {
    /// Every key of the store.
    pub fn all() -> Keys {
        Keys { first: NO_END, end: NO_END }
    }
}

/// All keys that begin with `prefix`. An empty prefix means all keys.
pub fn prefix(prefix: impl Binary) -> Keys {
    let first = prefix.into_bytes();
    if first.is_empty() {
        return Keys::all();
    }

    // Increment the last byte that is below 0xff, and drop the bytes after it.
    let kept = first.iter().rposition(|byte| *byte < u8::MAX);
    let end = kept.map_or(NO_END, |last| {
        let mut end = first[..=last].to_vec();
        end[last] += 1;
        end.into()
    });
    Keys { first, end }
}

impl<T: Binary> From<T> for Keys {
    fn from(key: T) -> Keys {
        Keys { first: key.into_bytes(), end: Bytes::new() }
    }
}

impl<T: Binary> From<Range<T>> for Keys {
    fn from(range: Range<T>) -> Keys {
        Keys { first: range.start.into_bytes(), end: range.end.into_bytes() }
    }
}

impl<T: Binary> From<RangeFrom<T>> for Keys {
    fn from(range: RangeFrom<T>) -> Keys {
        Keys { first: range.start.into_bytes(), end: NO_END }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_end_increments_last_byte() {
        let end = |text: &[u8]| prefix(text).end;
        assert_eq!(end(b"ab"), b"ac"[..]);
        assert_eq!(end(b"a\xff"), b"b"[..]);
        assert_eq!(end(b"\xff\xff"), b"\0"[..]);
        assert_eq!(prefix(""), Keys::all());
    }
}
