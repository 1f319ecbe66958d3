//! Reads a value. Whatever the type does not take is an error.

use rmp::Marker;
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, Visitor};

use super::input::Input;
use super::tokens::{SOME, Token, to_str, unknown_field};
use super::{DecodeError, describe_depth};

type Decoded<T> = Result<T, DecodeError>;

/// An error shows at most this much of a name.
const NAME_BYTES_MAX: usize = 64;

pub(super) struct Decoder<I> {
    input: I,
    depth: usize,
    depth_max: usize,
    /// The name of the field or the variant that was read last.
    name: Name,
    /// How the type gets the next identifier.
    identifier_access: Access,
    may_have_buffered: bool,
}

/// Whether a type may keep a reference to a string or to bytes.
#[derive(Clone, Copy)]
enum Access {
    Transient,
    Borrowed,
}

struct Name {
    bytes: [u8; NAME_BYTES_MAX],
    len: usize,
}

/// The rest of an array or a map.
struct Items<'a, I> {
    decoder: &'a mut Decoder<I>,
    left: usize,
    key_access: Access,
}

impl Name {
    fn set<'a>(&mut self, bytes: &'a [u8]) -> Decoded<&'a str> {
        self.len = bytes.len().min(NAME_BYTES_MAX);
        self.bytes[..self.len].copy_from_slice(&bytes[..self.len]);

        to_str(bytes)
    }

    fn text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.bytes[..self.len])
    }
}

impl<'de, I: Input<'de>> Decoder<I> {
    pub(super) fn new(input: I, depth_max: usize) -> Decoder<I> {
        Decoder {
            input,
            depth: 0,
            depth_max,
            name: Name { bytes: [0; _], len: 0 },
            identifier_access: Access::Borrowed,
            may_have_buffered: false,
        }
    }

    pub(super) fn decode<T: Deserialize<'de>>(&mut self) -> Decoded<T> {
        T::deserialize(self)
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.input.remaining() == 0
    }

    /// Whether the type has read a part of the value without saying what it expects.
    pub(super) fn may_have_buffered(&self) -> bool {
        self.may_have_buffered
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Decoded<T>) -> Decoded<T> {
        if self.depth == self.depth_max {
            return Err(DecodeError(describe_depth(self.depth_max)));
        }

        self.depth += 1;
        let value = read(self);

        self.depth -= 1;
        value
    }

    fn items<T>(
        &mut self,
        len: usize,
        key_access: Access,
        read: impl FnOnce(&mut Items<'_, I>) -> Decoded<T>,
    ) -> Decoded<T> {
        self.nested(|decoder| {
            let mut items = Items { decoder, left: len, key_access };
            let value = read(&mut items)?;

            if items.left > 0 {
                return Err(DecodeError(format!("the type takes fewer than these {len} items")));
            }
            Ok(value)
        })
    }

    fn visit<V: Visitor<'de>>(&mut self, access: Access, visitor: V) -> Decoded<V::Value> {
        match self.input.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Some => self.nested(|decoder| visitor.visit_some(decoder)),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::F32(value) => visitor.visit_f32(value),
            Token::F64(value) => visitor.visit_f64(value),
            Token::Str(len) => match access {
                Access::Transient => visitor.visit_str(self.name.set(self.input.take(len)?)?),
                Access::Borrowed => {
                    visitor.visit_borrowed_str(self.name.set(self.input.lend(len)?)?)
                }
            },
            Token::Bytes(len) => match access {
                Access::Transient => visitor.visit_bytes(self.input.take(len)?),
                Access::Borrowed => visitor.visit_borrowed_bytes(self.input.lend(len)?),
            },
            Token::Array(len) => self.items(len, access, |items| visitor.visit_seq(items)),
            Token::Map(len) => self.items(len, access, |items| visitor.visit_map(items)),
        }
    }

    /// A name that the type has listed needs no copy that it could borrow.
    fn take_variant(&mut self, len: usize, variants: &[&'static str]) -> Decoded<&'de str> {
        let ahead = self.input.peek(len).get(..len);

        match variants.iter().find(|variant| ahead == Some(variant.as_bytes())) {
            Some(variant) => self.input.take(len).map(|_| *variant),
            None => to_str(self.input.lend(len)?),
        }
    }

    /// The bytes of a 128-bit integer, if one is next.
    fn take_wide_integer(&mut self) -> Option<[u8; 16]> {
        let head = [Marker::Bin8.to_u8(), 16];
        if !self.input.peek(head.len()).starts_with(&head) {
            return None;
        }

        self.input.take(head.len() + 16).ok()?.last_chunk().copied()
    }
}

macro_rules! visit_next {
    ($access:ident: $($method:ident($($argument:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Decoded<V::Value> {
            self.visit(Access::$access, visitor)
        }
    )*};
}

impl<'de, I: Input<'de>> Deserializer<'de> for &mut Decoder<I> {
    type Error = DecodeError;

    visit_next! {
        Transient:
        deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
        deserialize_string() deserialize_byte_buf() deserialize_unit() deserialize_seq()
        deserialize_tuple(usize) deserialize_tuple_struct(&'static str, usize)
        deserialize_struct(&'static str, &'static [&'static str])
    }

    // A struct with a flattened field asks for a map, and keeps the names that it does not know.
    visit_next! { Borrowed: deserialize_str() deserialize_bytes() deserialize_map() }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        self.visit(self.identifier_access, visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        self.may_have_buffered = true;

        self.visit(Access::Borrowed, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Decoded<V::Value> {
        Err(unknown_field(&self.name.text()))
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.take_wide_integer() {
            Some(bytes) => visitor.visit_u128(u128::from_be_bytes(bytes)),
            None => self.visit(Access::Transient, visitor),
        }
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.take_wide_integer() {
            Some(bytes) => visitor.visit_i128(i128::from_be_bytes(bytes)),
            None => self.visit(Access::Transient, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.input.peek(1).first().copied().map(Marker::from_u8) {
            Some(Marker::Null) => self.input.token().and_then(|_| visitor.visit_none()),
            Some(SOME) => self.visit(Access::Transient, visitor),
            _ => self.nested(|decoder| visitor.visit_some(decoder)),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Decoded<V::Value> {
        match self.input.token()? {
            Token::Array(0) => visitor.visit_unit(),
            _ => Err(DecodeError(format!("`{name}` has no content"))),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Decoded<V::Value> {
        self.nested(|decoder| visitor.visit_newtype_struct(decoder))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Decoded<V::Value> {
        match self.input.token()? {
            Token::Str(len) => {
                visitor.visit_enum(BorrowedStrDeserializer::new(self.take_variant(len, variants)?))
            }
            Token::Map(1) => self.nested(|decoder| visitor.visit_enum(decoder)),
            _ => Err(DecodeError(format!("the value is no variant of `{name}`"))),
        }
    }
}

impl<'de, I: Input<'de>> Items<'_, I> {
    fn take_one(&mut self) -> bool {
        let has_one = self.left > 0;

        self.left -= usize::from(has_one);
        has_one
    }

    /// A false length must not make the type allocate more than the input can fill.
    fn plausible_len(&self) -> usize {
        self.left.min(self.decoder.input.remaining())
    }
}

impl<'de, I: Input<'de>> de::SeqAccess<'de> for Items<'_, I> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Decoded<Option<T::Value>> {
        self.take_one().then(|| seed.deserialize(&mut *self.decoder)).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.plausible_len())
    }
}

impl<'de, I: Input<'de>> de::MapAccess<'de> for Items<'_, I> {
    type Error = DecodeError;

    fn next_key_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Decoded<Option<T::Value>> {
        self.decoder.identifier_access = self.key_access;

        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Decoded<T::Value> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.plausible_len())
    }
}

/// A variant with content, after the head of its map.
impl<'de, I: Input<'de>> de::EnumAccess<'de> for &mut Decoder<I> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Decoded<(T::Value, Self)> {
        self.identifier_access = Access::Transient;

        Ok((seed.deserialize(&mut *self)?, self))
    }
}

impl<'de, I: Input<'de>> de::VariantAccess<'de> for &mut Decoder<I> {
    type Error = DecodeError;

    fn unit_variant(self) -> Decoded<()> {
        Err(DecodeError(format!("the variant `{}` has no content", self.name.text())))
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Decoded<T::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Decoded<V::Value> {
        self.visit(Access::Transient, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Decoded<V::Value> {
        self.visit(Access::Transient, visitor)
    }
}
