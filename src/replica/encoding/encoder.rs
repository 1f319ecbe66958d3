//! Writes a value, and computes its digest.

use std::io;

use rmp::{Marker, encode};
use serde::ser::{self, Serialize};

use super::tokens::SOME;
use super::{EncodeError, describe_depth, hash};

/// The digest of a value that has been written.
type Digest = Result<u64, EncodeError>;

/// The seeds of the hashes.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Nil = 1,
    Some = 2,
    Bool = 3,
    Integer = 4,
    Float = 5,
    Str = 6,
    Bytes = 7,
    Tuple = 8,
    Sequence = 9,
    Map = 10,
}

/// Takes the bytes of a state out of the buffer, so that only a piece of them is in memory.
pub(crate) trait Sink {
    fn piece_bytes(&self) -> usize;

    /// Empties the buffer.
    fn take(&mut self, buffer: &mut Vec<u8>) -> Result<(), EncodeError>;
}

/// Where a value is written. Its last bytes stay in the buffer.
pub struct Out<'a> {
    pub(crate) buffer: &'a mut Vec<u8>,
    sink: Option<&'a mut dyn Sink>,
    piece_bytes: usize,
}

impl<'a> Out<'a> {
    /// All bytes stay in the buffer.
    pub fn whole(buffer: &'a mut Vec<u8>) -> Out<'a> {
        Out { buffer, sink: None, piece_bytes: usize::MAX }
    }

    pub(crate) fn in_pieces(buffer: &'a mut Vec<u8>, sink: &'a mut dyn Sink) -> Out<'a> {
        Out { buffer, piece_bytes: sink.piece_bytes(), sink: Some(sink) }
    }
}

pub(super) struct Encoder<'e, 'a> {
    /// `None` if only the digest is wanted.
    out: Option<&'e mut Out<'a>>,
    /// The containers whose lengths are still to be filled in. Until then, the buffer stays.
    open_lengths: usize,
    /// False if only the bytes are wanted.
    is_digested: bool,
    depth: usize,
    depth_max: usize,
    /// The `Some`s directly around the next item.
    somes: usize,
}

/// A container whose items are being written.
pub(super) struct Container<'c, 'e, 'a> {
    encoder: &'c mut Encoder<'e, 'a>,
    kind: Kind,
    /// The digest of the variant's name, if this is the content of one.
    variant: Option<u64>,
    length: Length,
    count: usize,
    key: u64,
    digest: u64,
}

enum Length {
    Declared(usize),
    /// The length is filled in at this offset once it is known.
    Open(usize),
}

impl<'e, 'a> Encoder<'e, 'a> {
    pub(super) fn new(out: Option<&'e mut Out<'a>>, depth_max: usize) -> Encoder<'e, 'a> {
        Encoder { out, open_lengths: 0, is_digested: true, depth: 0, depth_max, somes: 0 }
    }

    pub(super) fn without_digest(self) -> Encoder<'e, 'a> {
        Encoder { is_digested: false, ..self }
    }

    fn digest_of(&self, kind: Kind, content: &[u8]) -> u64 {
        if self.is_digested { hash(kind as u64, content) } else { 0 }
    }

    #[inline]
    fn pass_on_full_piece(&mut self) -> Result<(), EncodeError> {
        match &mut self.out {
            Some(Out { buffer, sink: Some(sink), piece_bytes })
                if buffer.len() >= *piece_bytes && self.open_lengths == 0 =>
            {
                sink.take(buffer)
            }
            _ => Ok(()),
        }
    }

    /// Writes an item other than `nil`. A vector takes every write, so there is no error.
    fn put<T, E>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Result<T, E>) {
        self.somes = 0;

        if let Some(out) = &mut self.out {
            let _ = write(out.buffer);
        }
    }

    fn enter(&mut self) -> Result<(), EncodeError> {
        self.depth += 1;

        if self.depth > self.depth_max {
            return Err(EncodeError(describe_depth(self.depth_max)));
        }
        Ok(())
    }

    fn nested(&mut self, value: &(impl Serialize + ?Sized)) -> Digest {
        self.enter()?;
        let digest = value.serialize(&mut *self)?;

        self.depth -= 1;
        Ok(digest)
    }

    /// A variant with content is a map from its name to that content.
    fn begin_variant(&mut self, name: &str) -> Digest {
        self.put(|out| encode::write_map_len(out, 1));

        ser::Serializer::serialize_str(self, name)
    }

    fn open(
        &mut self,
        kind: Kind,
        len: Option<usize>,
        variant: Option<&str>,
    ) -> Result<Container<'_, 'e, 'a>, EncodeError> {
        let variant = variant.map(|name| self.begin_variant(name)).transpose()?;
        self.depth += usize::from(variant.is_some());
        self.enter()?;

        let offset = self.out.as_ref().map_or(0, |out| out.buffer.len() + 1);
        let length = len.map_or(Length::Open(offset), Length::Declared);
        self.open_lengths += usize::from(len.is_none());

        // The largest length has the widest header, into which any other fits later.
        let len = len.map_or(Ok(u32::MAX), to_length)?;
        let write = if kind == Kind::Map { encode::write_map_len } else { encode::write_array_len };
        self.put(|out| write(out, len));

        Ok(Container { encoder: self, kind, variant, length, count: 0, key: 0, digest: 0 })
    }

    fn wide_integer(&mut self, bytes: [u8; 16]) -> u64 {
        self.put(|out| encode::write_bin(out, &bytes));

        hash(Kind::Integer as u64, &bytes)
    }
}

fn to_length(len: usize) -> Result<u32, EncodeError> {
    len.try_into().map_err(|_| EncodeError(format!("the length {len} does not fit into 32 bits")))
}

fn combine(first: u64, second: u64) -> u64 {
    hash(first, &second.to_le_bytes())
}

macro_rules! widen {
    ($($method:ident($type:ty) => $wide:ident,)*) => {$(
        fn $method(self, value: $type) -> Digest {
            self.$wide(value.into())
        }
    )*};
}

impl<'c, 'e, 'a> ser::Serializer for &'c mut Encoder<'e, 'a> {
    type Ok = u64;
    type Error = EncodeError;
    type SerializeSeq = Container<'c, 'e, 'a>;
    type SerializeTuple = Container<'c, 'e, 'a>;
    type SerializeTupleStruct = Container<'c, 'e, 'a>;
    type SerializeTupleVariant = Container<'c, 'e, 'a>;
    type SerializeMap = Container<'c, 'e, 'a>;
    type SerializeStruct = Container<'c, 'e, 'a>;
    type SerializeStructVariant = Container<'c, 'e, 'a>;

    widen! {
        serialize_u8(u8) => serialize_u64,
        serialize_u16(u16) => serialize_u64,
        serialize_u32(u32) => serialize_u64,
        serialize_i8(i8) => serialize_i64,
        serialize_i16(i16) => serialize_i64,
        serialize_i32(i32) => serialize_i64,
    }

    fn serialize_bool(self, value: bool) -> Digest {
        self.put(|out| encode::write_bool(out, value));

        Ok(combine(Kind::Bool as u64, value.into()))
    }

    fn serialize_u64(self, value: u64) -> Digest {
        self.put(|out| encode::write_uint(out, value));

        Ok(combine(Kind::Integer as u64, value))
    }

    fn serialize_i64(self, value: i64) -> Digest {
        self.put(|out| encode::write_sint(out, value));

        Ok(combine(Kind::Integer as u64, value.cast_unsigned()))
    }

    fn serialize_u128(self, value: u128) -> Digest {
        Ok(self.wide_integer(value.to_be_bytes()))
    }

    fn serialize_i128(self, value: i128) -> Digest {
        Ok(self.wide_integer(value.to_be_bytes()))
    }

    fn serialize_f32(self, value: f32) -> Digest {
        self.put(|out| encode::write_f32(out, value));

        Ok(digest_of_float(value.into()))
    }

    fn serialize_f64(self, value: f64) -> Digest {
        self.put(|out| encode::write_f64(out, value));

        Ok(digest_of_float(value))
    }

    fn serialize_char(self, value: char) -> Digest {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Digest {
        to_length(value.len())?;
        self.put(|out| encode::write_str(out, value));

        Ok(self.digest_of(Kind::Str, value.as_bytes()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Digest {
        to_length(value.len())?;
        self.put(|out| encode::write_bin(out, value));

        Ok(self.digest_of(Kind::Bytes, value))
    }

    fn serialize_none(self) -> Digest {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Digest {
        self.somes += 1;

        Ok(combine(Kind::Some as u64, self.nested(value)?))
    }

    fn serialize_unit(self) -> Digest {
        let somes = std::iter::repeat_n(SOME, self.somes);
        let markers = somes.chain([Marker::Null]).map(|marker| marker.to_u8());

        self.put(|out| {
            out.extend(markers);
            io::Result::Ok(())
        });
        Ok(Kind::Nil as u64)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Digest {
        self.open(Kind::Tuple, Some(0), None)?.close()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Digest {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Digest {
        self.nested(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Digest {
        Ok(combine(self.begin_variant(variant)?, self.nested(value)?))
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Container<'c, 'e, 'a>, EncodeError> {
        self.open(Kind::Sequence, len, None)
    }

    fn serialize_tuple(self, len: usize) -> Result<Container<'c, 'e, 'a>, EncodeError> {
        self.open(Kind::Tuple, Some(len), None)
    }

    fn serialize_tuple_struct(
        self,
        _: &'static str,
        len: usize,
    ) -> Result<Container<'c, 'e, 'a>, EncodeError> {
        self.open(Kind::Tuple, Some(len), None)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Container<'c, 'e, 'a>, EncodeError> {
        self.open(Kind::Tuple, Some(len), Some(variant))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Container<'c, 'e, 'a>, EncodeError> {
        self.open(Kind::Map, len, None)
    }

    fn serialize_struct(
        self,
        _: &'static str,
        len: usize,
    ) -> Result<Container<'c, 'e, 'a>, EncodeError> {
        self.open(Kind::Map, Some(len), None)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Container<'c, 'e, 'a>, EncodeError> {
        self.open(Kind::Map, Some(len), Some(variant))
    }
}

/// The bits of a NaN depend on the processor.
fn digest_of_float(value: f64) -> u64 {
    combine(Kind::Float as u64, if value.is_nan() { u64::MAX } else { value.to_bits() })
}

impl Container<'_, '_, '_> {
    fn add_key(&mut self, key: &(impl Serialize + ?Sized)) -> Result<(), EncodeError> {
        self.key = key.serialize(&mut *self.encoder)?;
        Ok(())
    }

    fn add(&mut self, value: &(impl Serialize + ?Sized)) -> Result<(), EncodeError> {
        let digest = value.serialize(&mut *self.encoder)?;
        self.count += 1;

        // A sum does not depend on the order of its terms.
        self.digest = match self.kind {
            Kind::Tuple => combine(self.digest, digest),
            _ => self.digest.wrapping_add(combine(self.key, digest)),
        };
        self.encoder.pass_on_full_piece()
    }

    fn close(self) -> Digest {
        let Container { encoder, kind, variant, length, count, digest, .. } = self;
        encoder.depth -= 1 + usize::from(variant.is_some());
        encoder.open_lengths -= usize::from(matches!(length, Length::Open(_)));

        match (length, &mut encoder.out) {
            (Length::Declared(len), _) if len != count => {
                return Err(EncodeError(format!(
                    "{len} items were announced, and {count} written"
                )));
            }
            (Length::Open(offset), Some(out)) => {
                out.buffer[offset..][..4].copy_from_slice(&to_length(count)?.to_be_bytes());
            }
            _ => {}
        }

        let digest = combine(kind as u64, digest);
        Ok(variant.map_or(digest, |name| combine(name, digest)))
    }
}

macro_rules! containers {
    ($($trait:ident::$method:ident($($name:ident)?),)*) => {$(
        impl ser::$trait for Container<'_, '_, '_> {
            type Ok = u64;
            type Error = EncodeError;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: &'static str,)?
                value: &T,
            ) -> Result<(), EncodeError> {
                $(self.add_key($name)?;)?
                self.add(value)
            }

            fn end(self) -> Digest {
                self.close()
            }
        }
    )*};
}

containers! {
    SerializeSeq::serialize_element(),
    SerializeTuple::serialize_element(),
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field(),
    SerializeStruct::serialize_field(name),
    SerializeStructVariant::serialize_field(name),
}

impl ser::SerializeMap for Container<'_, '_, '_> {
    type Ok = u64;
    type Error = EncodeError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), EncodeError> {
        self.add_key(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), EncodeError> {
        self.add(value)
    }

    fn end(self) -> Digest {
        self.close()
    }
}
