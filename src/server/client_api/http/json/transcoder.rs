//! Writes every JSON response. It converts an encoded message in chunks, so that neither the
//! message nor its text has to be in memory as a whole.
//!
//! The fields must be encoded in ascending order, as prost and the node encode them. The text is
//! then that of [`from_protobuf`](super::from_protobuf), with which the tests compare it.

use std::io::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Buf as _, Bytes};
use norn_words::{VARINT_BYTES_MAX, VarintError, read_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::escaped_for_html;

const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;
/// Number of bytes that base64 encodes together.
const BASE64_GROUP: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response is not a valid message of its type")]
pub(crate) struct MalformedMessage;

/// Converts a message that is in memory as a whole.
pub(crate) fn convert_whole(
    descriptor: MessageDescriptor,
    mut message: Bytes,
    escapes_html: bool,
) -> Result<Vec<u8>, MalformedMessage> {
    let mut text = Vec::new();
    let mut transcoder = Transcoder::begin(descriptor, message.len(), escapes_html, &mut text);
    let has_ended = transcoder.convert(&mut message, &mut text, usize::MAX)?;
    if has_ended { Ok(text) } else { Err(MalformedMessage) }
}

pub(crate) struct Transcoder {
    /// The messages that have begun and not ended, outermost first.
    open: Vec<OpenMessage>,
    state: State,
    /// Number of input bytes consumed.
    position: u64,
    /// The bytes of an incomplete varint, and their number.
    varint: [u8; VARINT_BYTES_MAX],
    varint_len: usize,
    /// The start of a string, or of a base64 group.
    pending: Vec<u8>,
    escapes_html: bool,
}

struct OpenMessage {
    descriptor: MessageDescriptor,
    end: u64,
    /// The number of the last field that was written, and whether its array is open.
    last: Option<(u32, bool)>,
}

/// What the next input is. Strings and bytes have the position of their end.
enum State {
    Key,
    Scalar(FieldDescriptor),
    Length(FieldDescriptor),
    String(u64),
    Bytes(u64),
}

impl Transcoder {
    /// Begins a message of `length` bytes.
    pub(crate) fn begin(
        descriptor: MessageDescriptor,
        length: usize,
        escapes_html: bool,
        out: &mut Vec<u8>,
    ) -> Transcoder {
        out.push(b'{');
        Transcoder {
            open: vec![OpenMessage { descriptor, end: length as u64, last: None }],
            state: State::Key,
            position: 0,
            varint: [0; VARINT_BYTES_MAX],
            varint_len: 0,
            pending: Vec::new(),
            escapes_html,
        }
    }

    /// Converts input until it is used up, the message ends, or `out` has about `out_max` bytes.
    /// Returns whether the message has ended.
    pub(crate) fn convert(
        &mut self,
        input: &mut Bytes,
        out: &mut Vec<u8>,
        out_max: usize,
    ) -> Result<bool, MalformedMessage> {
        loop {
            let Some(message) = self.open.last() else { return Ok(true) };
            if matches!(self.state, State::Key) && self.varint_len == 0 {
                if self.position > message.end {
                    return Err(MalformedMessage);
                }
                if self.position == message.end {
                    let is_in_array = matches!(message.last, Some((_, true)));
                    out.extend_from_slice(if is_in_array { b"]}" } else { b"}" });
                    self.open.pop();
                    continue;
                }
            }

            if input.is_empty() || out.len() >= out_max {
                return Ok(false);
            }
            match self.state {
                State::String(end) => self.string(input, end, out)?,
                State::Bytes(end) => self.bytes(input, end, out, out_max),
                _ => {
                    if let Some(value) = self.continue_varint(input)? {
                        self.state = self.after_varint(value, out)?;
                    }
                }
            }
        }
    }

    /// Consumes a varint, which may have begun in an earlier input. `None` if it is incomplete.
    fn continue_varint(&mut self, input: &mut Bytes) -> Result<Option<u64>, MalformedMessage> {
        while let Ok(byte) = input.try_get_u8() {
            self.position += 1;
            self.varint[self.varint_len] = byte;
            self.varint_len += 1;

            match read_varint(&self.varint[..self.varint_len]) {
                Ok((value, _)) => {
                    self.varint_len = 0;
                    return Ok(Some(value));
                }
                Err(VarintError::Truncated) => {}
                Err(_) => return Err(MalformedMessage),
            }
        }
        Ok(None)
    }

    fn after_varint(&mut self, value: u64, out: &mut Vec<u8>) -> Result<State, MalformedMessage> {
        let state = std::mem::replace(&mut self.state, State::Key);
        let message = self.open.last_mut().expect("the caller has checked it");
        let field = match &state {
            State::Scalar(field) | State::Length(field) => field,
            _ => {
                // The varint is a key: a field's number and its wire type.
                let number = u32::try_from(value >> 3).ok();
                let field = number.and_then(|number| message.descriptor.get_field(number));
                return match (field, value & 7) {
                    (Some(field), VARINT) => Ok(State::Scalar(field)),
                    (Some(field), LENGTH_DELIMITED) => Ok(State::Length(field)),
                    _ => Err(MalformedMessage),
                };
            }
        };

        // A field with its default value is left out.
        if value == 0 && !field.is_list() && !field.supports_presence() {
            return Ok(State::Key);
        }

        message.begin_value(field, out);
        if matches!(state, State::Scalar(_)) {
            write_scalar(&field.kind(), value, out)?;
            return Ok(State::Key);
        }

        // The varint is the length of the value that follows.
        let end = self.position.checked_add(value).filter(|end| *end <= message.end);
        let end = end.ok_or(MalformedMessage)?;
        Ok(match field.kind() {
            Kind::Message(descriptor) => {
                out.push(b'{');
                self.open.push(OpenMessage { descriptor, end, last: None });
                State::Key
            }
            Kind::String | Kind::Bytes if value == 0 => {
                out.extend_from_slice(b"\"\"");
                State::Key
            }
            Kind::String => State::String(end),
            Kind::Bytes => {
                out.push(b'"');
                State::Bytes(end)
            }
            _ => return Err(MalformedMessage),
        })
    }

    /// Moves up to `count` bytes of a value that ends at `end` to `pending`.
    fn take(&mut self, input: &mut Bytes, end: u64, count: usize) {
        let count = count.min(input.len()).min((end - self.position) as usize);
        self.pending.extend_from_slice(&input[..count]);
        input.advance(count);
        self.position += count as u64;
    }

    /// Strings are names, URLs and error messages, so each is converted as a whole.
    fn string(
        &mut self,
        input: &mut Bytes,
        end: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), MalformedMessage> {
        self.take(input, end, usize::MAX);
        if self.position == end {
            let text = String::from_utf8(std::mem::take(&mut self.pending));
            let json = serde_json::Value::from(text.map_err(|_| MalformedMessage)?).to_string();
            let json = if self.escapes_html { escaped_for_html(json) } else { json };
            out.extend_from_slice(json.as_bytes());
            self.state = State::Key;
        }
        Ok(())
    }

    fn bytes(&mut self, input: &mut Bytes, end: u64, out: &mut Vec<u8>, out_max: usize) {
        self.take(input, end, (out_max - out.len()).div_ceil(4) * BASE64_GROUP);
        let is_last = self.position == end;
        // An incomplete group waits for more input, because padding may only be at the end.
        let incomplete = if is_last { 0 } else { self.pending.len() % BASE64_GROUP };
        let count = self.pending.len() - incomplete;

        let start = out.len();
        out.resize(start + count.div_ceil(BASE64_GROUP) * 4, 0);
        let encoded = BASE64_STANDARD.encode_slice(&self.pending[..count], &mut out[start..]);
        encoded.expect("the space is exact");
        self.pending = self.pending.split_off(count);

        if is_last {
            out.push(b'"');
            self.state = State::Key;
        }
    }
}

impl OpenMessage {
    /// Writes what precedes a value of the field.
    fn begin_value(&mut self, field: &FieldDescriptor, out: &mut Vec<u8>) {
        let current = (field.number(), field.is_list());
        let last = self.last.replace(current);
        debug_assert!(last <= Some(current), "{} is out of order", field.full_name());
        match last {
            Some((number, true)) if number == field.number() => return out.push(b','),
            Some((_, true)) => out.extend_from_slice(b"],"),
            Some(_) => out.push(b','),
            None => {}
        }

        out.push(b'"');
        out.extend_from_slice(field.name().as_bytes());
        out.extend_from_slice(if field.is_list() { b"\":[" } else { b"\":" });
    }
}

fn write_scalar(kind: &Kind, value: u64, out: &mut Vec<u8>) -> Result<(), MalformedMessage> {
    let written = match kind {
        Kind::Bool => write!(out, "{}", value != 0),
        Kind::Int32 => write!(out, "{}", value as i32),
        Kind::Uint32 => write!(out, "{}", value as u32),
        Kind::Int64 => write!(out, "\"{}\"", value as i64),
        Kind::Uint64 => write!(out, "\"{value}\""),
        Kind::Enum(values) => match values.get_value(value as i32) {
            Some(known) => write!(out, "\"{}\"", known.name()),
            None => write!(out, "{}", value as i32),
        },
        // No response of etcd has a field of another type.
        _ => return Err(MalformedMessage),
    };
    written.expect("a vector accepts every write");
    Ok(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, Value};

    use super::super::{POOL, from_protobuf};
    use super::*;

    /// A message with every field set. `variant` selects the values, and the member of a oneof.
    fn sample(descriptor: &MessageDescriptor, variant: usize, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for (at, field) in descriptor.fields().enumerate() {
            let value = |variant: usize| match field.kind() {
                Kind::Bool => Value::Bool(variant > 0),
                Kind::Int32 => Value::I32(-(variant as i32)),
                Kind::Uint32 => Value::U32(variant as u32 * 1_000),
                Kind::Int64 => Value::I64(-(variant as i64)),
                Kind::Uint64 => Value::U64(u64::MAX / 8 * variant as u64),
                Kind::Enum(_) => Value::EnumNumber(variant as i32),
                Kind::String => Value::String("<é\n\"\u{2028}".repeat(variant)),
                Kind::Bytes => Value::Bytes(vec![0xfb; variant * 7].into()),
                Kind::Message(inner) => Value::Message(sample(&inner, variant, depth + 1)),
                other => panic!("{} has the type {other:?}", field.full_name()),
            };
            if depth < 6 && (field.containing_oneof().is_none() || at == variant) {
                let list = || Value::List(vec![value(variant), value(0)]);
                message.set_field(&field, if field.is_list() { list() } else { value(variant) });
            }
        }
        message
    }

    fn transcode(descriptor: &MessageDescriptor, message: &Bytes, step: usize) -> String {
        let mut out = Vec::new();
        let mut transcoder = Transcoder::begin(descriptor.clone(), message.len(), true, &mut out);
        let mut rest = message.clone();
        let mut input = Bytes::new();
        loop {
            let out_max = out.len() + step;
            if transcoder.convert(&mut input, &mut out, out_max).unwrap() {
                return String::from_utf8(out).unwrap();
            }
            if input.is_empty() {
                input = rest.split_to(step.min(rest.len()));
            }
        }
    }

    #[test]
    fn every_response_type_has_the_same_text_in_chunks_of_any_size() {
        let packages = ["etcdserverpb", "v3lockpb", "v3electionpb"];
        for service in POOL.services().filter(|s| packages.contains(&s.package_name())) {
            for (method, variant) in
                service.methods().flat_map(|m| (0..5).map(move |v| (m.clone(), v)))
            {
                let descriptor = method.output();
                let message = Bytes::from(sample(&descriptor, variant, 0).encode_to_vec());
                let unescaped = from_protobuf(&descriptor, message.clone()).unwrap();
                let whole = convert_whole(descriptor.clone(), message.clone(), false).unwrap();
                assert_eq!(String::from_utf8(whole).unwrap(), unescaped);

                let expected = escaped_for_html(unescaped);
                for step in [1, 2, 5, 64, 1 << 20] {
                    assert_eq!(transcode(&descriptor, &message, step), expected, "{step}");
                }
            }
        }
    }

    #[test]
    fn whole_message_may_be_empty_but_not_truncated() {
        let descriptor = POOL.get_message_by_name("mvccpb.KeyValue").unwrap();
        let convert =
            |message| convert_whole(descriptor.clone(), Bytes::from_static(message), false);
        assert_eq!(convert(b""), Ok(b"{}".to_vec()));
        assert_eq!(convert(b"\x10"), Err(MalformedMessage));
    }

    #[test]
    fn field_that_exceeds_its_message_is_an_error() {
        let descriptor = POOL.get_message_by_name("mvccpb.KeyValue").unwrap();
        let mut out = Vec::new();
        let mut transcoder = Transcoder::begin(descriptor, 3, false, &mut out);
        let converted = transcoder.convert(&mut Bytes::from_static(b"\x0a\x05k"), &mut out, 100);
        assert_eq!(converted, Err(MalformedMessage));
    }
}
