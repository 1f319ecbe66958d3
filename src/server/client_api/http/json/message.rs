//! Converts a JSON value to an etcd message by protobuf's JSON mapping. Fields may have either of
//! their names, numbers may be strings, and base64 may use either alphabet. Unknown fields are
//! skipped. Errors have the message and position of Go's protojson.
//!
//! Each field is encoded as soon as it is read. As a tree, a transaction of tiny operations would
//! take a hundred times the memory of its text before the node could count them.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::alphabet::{Alphabet, STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use norn_node::TXN_DEPTH_MAX;
use prost::Message as _;
use prost_reflect::{
    Cardinality, DynamicMessage, FieldDescriptor, Kind as Type, MessageDescriptor, Value,
};

use super::error::DecodeError;
use super::tokens::{Kind, Token, Tokenizer, is_literal_byte};
use super::values::Json;

/// Maximum nesting depth of messages. Each level of a transaction takes two, and the innermost
/// operation one more.
const DEPTH_MAX: usize = 2 * (TXN_DEPTH_MAX + 1) + 1;
/// Items in a list of scalars, such as a watch's filters or a member's URLs.
const SCALARS_MAX: usize = 65_536;
/// Number of digits of the largest number.
const DIGITS_MAX: usize = 20;

/// Returns the encoded message.
///
/// # Errors
/// A message for the client that names the first invalid field.
pub(crate) fn read_message(
    descriptor: &MessageDescriptor,
    json: &Json,
) -> Result<Vec<u8>, DecodeError> {
    MessageParser { tokens: Tokenizer::from_json(json), depth: 0 }.message(descriptor)
}

struct MessageParser<'a> {
    tokens: Tokenizer<'a>,
    depth: usize,
}

impl MessageParser<'_> {
    fn message(&mut self, descriptor: &MessageDescriptor) -> Result<Vec<u8>, DecodeError> {
        if self.depth == DEPTH_MAX {
            return Err(DecodeError::TooDeep);
        }
        self.depth += 1;

        let token = self.tokens.read_token()?;
        if token.kind != Kind::ObjectOpen {
            return Err(self.unexpected(&token));
        }

        let mut encoded_fields = BTreeMap::new();
        let mut seen = SeenFields::default();
        loop {
            let token = self.tokens.read_token()?;
            match &token.kind {
                Kind::ObjectClose => break,
                Kind::Name(name) => {
                    let named = descriptor.get_field_by_json_name(name);
                    match named.or_else(|| descriptor.get_field_by_name(name)) {
                        Some(field) => {
                            let encoded = self.field(&field, &token, &mut seen)?;
                            encoded_fields.insert(field.number(), encoded);
                        }
                        None => self.skip_value()?,
                    }
                }
                _ => return Err(self.unexpected(&token)),
            }
        }

        self.depth -= 1;
        Ok(encoded_fields.into_values().collect::<Vec<_>>().concat())
    }

    /// Reads the value of a field, and returns its encoding with its key.
    fn field(
        &mut self,
        field: &FieldDescriptor,
        name: &Token<'_>,
        seen: &mut SeenFields,
    ) -> Result<Vec<u8>, DecodeError> {
        if !seen.fields.insert(field.number()) {
            let at = self.tokens.position(name.at);
            return Err(DecodeError::DuplicateField { at, token: name.raw.to_owned() });
        }

        // A field whose value is `null` stays unset.
        if self.tokens.peek() == Some(b'n') {
            self.tokens.read_token()?;
            return Ok(Vec::new());
        }

        if field.cardinality() == Cardinality::Repeated {
            return self.list(field);
        }

        if let Some(oneof) = field.containing_oneof()
            && !seen.oneofs.insert(oneof.full_name().to_owned())
        {
            return Err(DecodeError::OneofAlreadySet {
                at: self.tokens.position(name.at),
                token: name.raw.to_owned(),
                oneof: oneof.full_name().to_owned(),
            });
        }

        let mut encoded = Vec::new();
        if let Type::Message(descriptor) = field.kind() {
            self.embed_message(field, &descriptor, &mut encoded)?;
        } else if let Some(value) = self.scalar_value(field)? {
            encoded = encode_field(field, value);
        }
        Ok(encoded)
    }

    fn list(&mut self, field: &FieldDescriptor) -> Result<Vec<u8>, DecodeError> {
        let token = self.tokens.read_token()?;
        if token.kind != Kind::ArrayOpen {
            return Err(self.unexpected(&token));
        }

        let mut encoded = Vec::new();
        if let Type::Message(descriptor) = field.kind() {
            while self.tokens.peek() != Some(b']') {
                self.embed_message(field, &descriptor, &mut encoded)?;
            }
        } else {
            encoded = encode_field(field, Value::List(self.scalar_values(field)?));
        }

        self.tokens.read_token()?;
        Ok(encoded)
    }

    /// Reads a message, and appends it to `out` as a value of this field.
    fn embed_message(
        &mut self,
        field: &FieldDescriptor,
        descriptor: &MessageDescriptor,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let message = self.message(descriptor)?;
        prost::encoding::bytes::encode(field.number(), &message, out);
        Ok(())
    }

    /// Reads the items of a list up to its closing bracket.
    fn scalar_values(&mut self, field: &FieldDescriptor) -> Result<Vec<Value>, DecodeError> {
        let mut values = Vec::new();

        while self.tokens.peek() != Some(b']') {
            if values.len() == SCALARS_MAX {
                let field = field.json_name().to_owned();
                return Err(DecodeError::TooManyItems { field, items_max: SCALARS_MAX });
            }
            values.extend(self.scalar_value(field)?);
        }
        Ok(values)
    }

    /// Reads one value that is not a message. `None`: an enum value with an unknown name.
    fn scalar_value(&mut self, field: &FieldDescriptor) -> Result<Option<Value>, DecodeError> {
        let token = self.tokens.read_token()?;
        if let (Type::Enum(names), Kind::String(name)) = (field.kind(), &token.kind) {
            return Ok(names
                .get_value_by_name(name)
                .map(|value| Value::EnumNumber(value.number())));
        }
        scalar(&field.kind(), &token).map(Some).ok_or_else(|| DecodeError::InvalidValue {
            at: self.tokens.position(token.at),
            token: token.raw.to_owned(),
            kind: kind_name(&field.kind()),
            field: field.json_name().to_owned(),
        })
    }

    /// Skips the value of an unknown field.
    fn skip_value(&mut self) -> Result<(), DecodeError> {
        let mut open = 0;
        loop {
            match self.tokens.read_token()?.kind {
                Kind::ObjectOpen | Kind::ArrayOpen => open += 1,
                Kind::ObjectClose | Kind::ArrayClose => open -= 1,
                _ => {}
            }
            if open == 0 {
                return Ok(());
            }
        }
    }

    fn unexpected(&self, token: &Token<'_>) -> DecodeError {
        DecodeError::UnexpectedToken {
            at: self.tokens.position(token.at),
            token: token.raw.to_owned(),
        }
    }
}

/// The fields that the message already has.
#[derive(Default)]
struct SeenFields {
    fields: BTreeSet<u32>,
    oneofs: BTreeSet<String>,
}

fn encode_field(field: &FieldDescriptor, value: Value) -> Vec<u8> {
    let mut message = DynamicMessage::new(field.parent_message().clone());
    message.set_field(field, value);
    message.encode_to_vec()
}

fn scalar(kind: &Type, token: &Token<'_>) -> Option<Value> {
    Some(match (kind, &token.kind) {
        (Type::Bool, Kind::Bool(value)) => Value::Bool(*value),
        (Type::Int32 | Type::Sint32 | Type::Sfixed32, _) => Value::I32(integer(token)?),
        (Type::Int64 | Type::Sint64 | Type::Sfixed64, _) => Value::I64(integer(token)?),
        (Type::Uint32 | Type::Fixed32, _) => Value::U32(integer(token)?),
        (Type::Uint64 | Type::Fixed64, _) => Value::U64(integer(token)?),
        (Type::Enum(_), Kind::Number) => Value::EnumNumber(integer(token)?),
        (Type::String, Kind::String(text)) => Value::String(text.clone().into_owned()),
        (Type::Bytes, Kind::String(text)) => Value::Bytes(decode_base64(text)?.into()),
        // No request message has a floating-point field.
        _ => return None,
    })
}

fn integer<N: std::str::FromStr>(token: &Token<'_>) -> Option<N> {
    let number = match &token.kind {
        Kind::Number => token.raw,
        // Text after the number in the string is ignored.
        Kind::String(text) if text.trim().len() == text.len() => &text[..number_len(text)?],
        _ => return None,
    };
    normalize_integer(number)?.parse().ok()
}

/// Length in bytes of the number at the start of a text. `None`: there is none.
fn number_len(text: &str) -> Option<usize> {
    let digits =
        |at: usize| text.as_bytes()[at..].iter().take_while(|b| b.is_ascii_digit()).count();
    let byte = |at: usize| text.as_bytes().get(at).copied();

    let mut at = usize::from(byte(0) == Some(b'-'));
    at += match byte(at)? {
        b'0' => 1,
        b'1'..=b'9' => digits(at),
        _ => return None,
    };

    if byte(at) == Some(b'.') && digits(at + 1) > 0 {
        at += 1 + digits(at + 1);
    }

    if matches!(byte(at), Some(b'e' | b'E')) && byte(at + 1).is_some() {
        at += 1;
        if matches!(byte(at), Some(b'+' | b'-')) {
            at += 1;
            byte(at)?;
        }
        at += digits(at);
    }

    byte(at).is_none_or(|next| !is_literal_byte(next)).then_some(at)
}

/// Rewrites a number without fraction and exponent. `None` if it is not an integer.
fn normalize_integer(number: &str) -> Option<String> {
    let (sign, rest) = match number.strip_prefix('-') {
        Some(rest) => ("-", rest),
        None => ("", number),
    };
    let (digits, exponent) = rest.split_once(['e', 'E']).unwrap_or((rest, ""));
    if matches!(exponent, "+" | "-") {
        return None;
    }

    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let whole = whole.strip_prefix('0').unwrap_or(whole);
    let fraction = fraction.trim_end_matches('0');
    if whole.is_empty() && fraction.is_empty() {
        return Some("0".to_owned());
    }

    let exponent: i32 = if exponent.is_empty() { 0 } else { exponent.parse().ok()? };
    let shift = usize::try_from(exponent.unsigned_abs()).ok()?;
    if exponent >= 0 {
        // A number that is too long is refused before its zeros are written.
        if fraction.len() > shift || whole.len() + shift > DIGITS_MAX {
            return None;
        }
        let zeros = "0".repeat(shift - fraction.len());
        return Some(format!("{sign}{whole}{fraction}{zeros}"));
    }

    let kept = whole.len().checked_sub(shift).filter(|_| fraction.is_empty())?;
    let (kept, lost) = whole.split_at(kept);
    lost.bytes().all(|digit| digit == b'0').then(|| format!("{sign}{kept}"))
}

/// Go's decoder skips line ends, and ignores extra bits in the last character.
const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);

/// Decodes base64 of either alphabet, with or without padding.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let has_either = |one, other| memchr::memchr2(one, other, text.as_bytes()).is_some();

    let alphabet: &Alphabet = if has_either(b'-', b'_') { &URL_SAFE } else { &STANDARD };
    let padding = match text.len() % 4 {
        0 => DecodePaddingMode::RequireCanonical,
        _ => DecodePaddingMode::RequireNone,
    };
    let engine = GeneralPurpose::new(alphabet, LENIENT.with_decode_padding_mode(padding));

    if has_either(b'\r', b'\n') {
        return engine.decode(text.replace(['\r', '\n'], "")).ok();
    }
    engine.decode(text).ok()
}

fn kind_name(kind: &Type) -> &'static str {
    match kind {
        Type::Double => "double",
        Type::Float => "float",
        Type::Int32 => "int32",
        Type::Int64 => "int64",
        Type::Uint32 => "uint32",
        Type::Uint64 => "uint64",
        Type::Sint32 => "sint32",
        Type::Sint64 => "sint64",
        Type::Fixed32 => "fixed32",
        Type::Fixed64 => "fixed64",
        Type::Sfixed32 => "sfixed32",
        Type::Sfixed64 => "sfixed64",
        Type::Bool => "bool",
        Type::String => "string",
        Type::Bytes => "bytes",
        Type::Message(_) => "message",
        Type::Enum(_) => "enum",
    }
}
