//! Reads a value. Whatever the type does not take is an error.

use rmp::Marker;
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, Visitor};

use super::tokens::{SOME, Token, Tokens, unknown_field};
use super::{DecodeError, describe_depth};

type Decoded<T> = Result<T, DecodeError>;

pub(super) struct Decoder<'de> {
    tokens: Tokens<'de>,
    depth: usize,
    depth_max: usize,
    /// The name of the field or the variant that was read last.
    name: &'de str,
    may_have_buffered: bool,
}

/// The rest of an array or a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8], depth_max: usize) -> Decoder<'de> {
        Decoder { tokens: Tokens(bytes), depth: 0, depth_max, name: "", may_have_buffered: false }
    }

    pub(super) fn decode<T: Deserialize<'de>>(&mut self) -> Decoded<T> {
        let value = T::deserialize(&mut *self)?;

        if self.tokens.peek().is_some() {
            return Err(DecodeError("further bytes follow the value".to_owned()));
        }
        Ok(value)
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
        read: impl FnOnce(&mut Items<'_, 'de>) -> Decoded<T>,
    ) -> Decoded<T> {
        self.nested(|decoder| {
            let mut items = Items { decoder, left: len };
            let value = read(&mut items)?;

            if items.left > 0 {
                return Err(DecodeError(format!("the type takes fewer than these {len} items")));
            }
            Ok(value)
        })
    }

    fn visit<V: Visitor<'de>>(&mut self, visitor: V) -> Decoded<V::Value> {
        match self.tokens.read()? {
            Token::Nil => visitor.visit_unit(),
            Token::Some => self.nested(|decoder| visitor.visit_some(decoder)),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::F32(value) => visitor.visit_f32(value),
            Token::F64(value) => visitor.visit_f64(value),
            Token::Str(value) => {
                self.name = value;
                visitor.visit_borrowed_str(value)
            }
            Token::Bytes(value) => visitor.visit_borrowed_bytes(value),
            Token::Array(len) => self.items(len, |items| visitor.visit_seq(items)),
            Token::Map(len) => self.items(len, |items| visitor.visit_map(items)),
        }
    }

    /// The bytes of a 128-bit integer, if one is next.
    fn take_wide_integer(&mut self) -> Option<[u8; 16]> {
        let mut ahead = Tokens(self.tokens.0);
        let Ok(Token::Bytes(bytes)) = ahead.read() else { return None };

        let bytes = bytes.try_into().ok()?;
        self.tokens = ahead;
        Some(bytes)
    }
}

macro_rules! visit_next {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Decoded<V::Value> {
            self.visit(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    visit_next! {
        deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_unit() deserialize_identifier() deserialize_seq() deserialize_map()
        deserialize_tuple(usize) deserialize_tuple_struct(&'static str, usize)
        deserialize_struct(&'static str, &'static [&'static str])
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        self.may_have_buffered = true;

        self.visit(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Decoded<V::Value> {
        Err(unknown_field(self.name))
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.take_wide_integer() {
            Some(bytes) => visitor.visit_u128(u128::from_be_bytes(bytes)),
            None => self.visit(visitor),
        }
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.take_wide_integer() {
            Some(bytes) => visitor.visit_i128(i128::from_be_bytes(bytes)),
            None => self.visit(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.tokens.peek() {
            Some(Marker::Null) => self.tokens.read().and_then(|_| visitor.visit_none()),
            Some(SOME) => self.visit(visitor),
            _ => self.nested(|decoder| visitor.visit_some(decoder)),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Decoded<V::Value> {
        match self.tokens.read()? {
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
        _: &'static [&'static str],
        visitor: V,
    ) -> Decoded<V::Value> {
        match self.tokens.read()? {
            Token::Str(variant) => visitor.visit_enum(BorrowedStrDeserializer::new(variant)),
            Token::Map(1) => self.nested(|decoder| visitor.visit_enum(decoder)),
            _ => Err(DecodeError(format!("the value is no variant of `{name}`"))),
        }
    }
}

impl Items<'_, '_> {
    fn take_one(&mut self) -> bool {
        let has_one = self.left > 0;

        self.left -= usize::from(has_one);
        has_one
    }

    /// A false length must not make the type allocate more than the input can fill.
    fn plausible_len(&self) -> usize {
        self.left.min(self.decoder.tokens.0.len())
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Decoded<Option<T::Value>> {
        self.take_one().then(|| seed.deserialize(&mut *self.decoder)).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.plausible_len())
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Decoded<Option<T::Value>> {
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
impl<'de> de::EnumAccess<'de> for &mut Decoder<'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Decoded<(T::Value, Self)> {
        Ok((seed.deserialize(&mut *self)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Decoded<()> {
        Err(DecodeError(format!("the variant `{:.100}` has no content", self.name)))
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Decoded<T::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Decoded<V::Value> {
        self.visit(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Decoded<V::Value> {
        self.visit(visitor)
    }
}
