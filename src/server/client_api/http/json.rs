//! Converts etcd's messages to JSON and back with protobuf's own mapping. Fields are named as in
//! the `.proto` files, and empty fields are left out.

mod error;
pub mod message;
pub mod tokens;
pub(crate) mod transcoder;
pub mod values;

use std::sync::LazyLock;

use bytes::Bytes;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, SerializeOptions};

pub use self::error::{DecodeError, EncodeError, Position, SyntaxError};
use self::values::Json;

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    // Our own build writes the descriptors, and a test reads them.
    DescriptorPool::decode(norn_proto::DESCRIPTORS).expect("the embedded descriptors are valid")
});

/// A method's request and response types, and whether each is streamed.
#[derive(Clone, Debug)]
pub struct MethodTypes {
    pub request: MessageDescriptor,
    pub response: MessageDescriptor,
    pub(crate) is_client_streaming: bool,
    pub(crate) is_server_streaming: bool,
}

impl MethodTypes {
    pub fn lookup(service: &str, method: &str) -> Option<MethodTypes> {
        let service = POOL.get_service_by_name(service)?;
        let method = service.methods().find(|known| known.name() == method)?;
        Some(MethodTypes {
            request: method.input(),
            response: method.output(),
            is_client_streaming: method.is_client_streaming(),
            is_server_streaming: method.is_server_streaming(),
        })
    }
}

/// Encodes the message that a JSON value describes.
///
/// # Errors
/// A message for the client that names the first invalid field.
pub fn to_protobuf(descriptor: &MessageDescriptor, json: &Json) -> Result<Bytes, DecodeError> {
    Ok(message::read_message(descriptor, json)?.into())
}

/// Writes an encoded message as JSON, with `prost-reflect`. The server does not use this function:
/// it has a writer that works in chunks, and for which this function is the test oracle.
///
/// # Errors
/// The bytes are not a message of this type.
pub fn from_protobuf(
    descriptor: &MessageDescriptor,
    message: Bytes,
) -> Result<String, EncodeError> {
    let message = DynamicMessage::decode(descriptor.clone(), message)?;
    let mut out = Vec::new();
    let options = SerializeOptions::new().use_proto_field_name(true);
    message.serialize_with_options(&mut serde_json::Serializer::new(&mut out), &options)?;
    Ok(String::from_utf8(out)?)
}

/// Escapes JSON for a web page. Characters with a meaning in HTML occur only inside JSON strings,
/// so they can be escaped there. Go does the same with the lines of a stream.
pub fn escaped_for_html(json: String) -> String {
    if !json.contains(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        return json;
    }

    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                out.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use norn_proto::etcdserverpb as pb;
    use prost::Message as _;

    use super::*;
    use values::JsonSplitter;

    fn kv_method_types(method: &str) -> MethodTypes {
        MethodTypes::lookup("etcdserverpb.KV", method).unwrap()
    }

    fn decode_range(json: &str) -> Result<pb::RangeRequest, DecodeError> {
        let mut values = JsonSplitter::default();
        values.push(json.as_bytes());
        let json = values.last_json().unwrap().expect("there is a value");
        let message = to_protobuf(&kv_method_types("Range").request, &json)?;
        Ok(pb::RangeRequest::decode(message).unwrap())
    }

    #[test]
    fn numbers_names_and_enums_come_in_either_form() {
        let expected = pb::RangeRequest {
            key: Bytes::from_static(b"foo"),
            limit: 7,
            sort_order: pb::range_request::SortOrder::Descend as i32,
            keys_only: true,
            ..Default::default()
        };
        let forms = [
            r#"{"key":"Zm9v","limit":"7","sort_order":"DESCEND","keys_only":true}"#,
            r#"{"key":"Zm9v","limit":7,"sortOrder":2,"keysOnly":true,"unknown":{"a":[1]}}"#,
            r#"{"k\u0065y":"Zm\n9v","limit":70e-1,"sort_order":"DESCEND","keys_only":true}"#,
            r#" {"key":"Zm9v","limit":"0.7e1 ]","sortOrder":2.0,"keysOnly":true,"revision":null}"#,
        ];
        for form in forms {
            assert_eq!(decode_range(form).as_ref(), Ok(&expected), "{form}");
        }
        let empty = r#"{"sort_order":"SIDEWAYS","limit":-0.0,"[x]":1}"#;
        assert_eq!(decode_range(empty), Ok(pb::RangeRequest::default()));
        for (text, key) in [("-_8=", "\u{fb}\u{ff}"), ("+/8", "\u{fb}\u{ff}"), ("YR==", "a")] {
            let key: Vec<u8> = key.chars().map(|c| u8::try_from(c).unwrap()).collect();
            assert_eq!(decode_range(&format!(r#"{{"key":"{text}"}}"#)).unwrap().key, key, "{text}");
        }
    }

    /// The messages are etcd's.
    #[test]
    fn invalid_messages_have_protojson_errors() {
        let cases = [
            (r#"{"key":"***"}"#, r#"(line 1:8): invalid value for bytes field key: "***""#),
            (r#"{"key":"YQ="}"#, r#"(line 1:8): invalid value for bytes field key: "YQ=""#),
            (r#"{"key":"+_8="}"#, r#"(line 1:8): invalid value for bytes field key: "+_8=""#),
            (
                "{\n \"é\":1, \"limit\": \"x\"}",
                r#"(line 2:18): invalid value for int64 field limit: "x""#,
            ),
            (r#"{"limit":1.5}"#, "(line 1:10): invalid value for int64 field limit: 1.5"),
            (
                r#"{"limit":9223372036854775808}"#,
                "(line 1:10): invalid value for int64 field limit: 9223372036854775808",
            ),
            (r#"{"limit":" 1"}"#, r#"(line 1:10): invalid value for int64 field limit: " 1""#),
            (r#"{"limit":1e99}"#, "(line 1:10): invalid value for int64 field limit: 1e99"),
            (r#"{"limit":1,"limit":2}"#, r#"(line 1:12): duplicate field "limit""#),
            (
                r#"{"min_mod_revision":1,"minModRevision":2}"#,
                r#"(line 1:23): duplicate field "minModRevision""#,
            ),
            (r#"{"sort_order":[]}"#, "(line 1:15): invalid value for enum field sortOrder: ["),
            (r#"{"sort_order":1.5}"#, "(line 1:15): invalid value for enum field sortOrder: 1.5"),
            (
                r#"{"keys_only":"true"}"#,
                r#"(line 1:14): invalid value for bool field keysOnly: "true""#,
            ),
            ("[]", "syntax error (line 1:1): unexpected token ["),
            ("null", "syntax error (line 1:1): unexpected token null"),
            ("7", "syntax error (line 1:1): unexpected token 7"),
            (
                r#"{"x":"\ud800\u0041"}"#,
                r#"syntax error (line 1:6): invalid escape code "\\u0041" in string"#,
            ),
            (
                r#"{"x":"\udc00abcdef"}"#,
                r#"syntax error (line 1:6): invalid escape code "abcdef" in string"#,
            ),
            (r#"{"x":"\ud800"}"#, "unexpected EOF"),
        ];
        for (json, text) in cases {
            assert_eq!(
                decode_range(json).unwrap_err().to_string(),
                format!("proto: {text}"),
                "{json}"
            );
        }
    }

    #[test]
    fn responses_use_proto_names_and_omit_empty_fields() {
        let header = pb::ResponseHeader { cluster_id: u64::MAX, revision: 3, ..Default::default() };
        let kv = norn_proto::mvccpb::KeyValue {
            key: Bytes::from_static(b"foo"),
            mod_revision: 3,
            ..Default::default()
        };
        let reply =
            pb::RangeResponse { header: Some(header), kvs: vec![kv], more: false, count: 1 };
        let json = from_protobuf(&kv_method_types("Range").response, reply.encode_to_vec().into())
            .unwrap();
        let expected = r#"{"header":{"cluster_id":"18446744073709551615","revision":"3"},"kvs":[{"key":"Zm9v","mod_revision":"3"}],"count":"1"}"#;
        assert_eq!(json, expected);
        let status = MethodTypes::lookup("etcdserverpb.Maintenance", "Status").unwrap();
        let reply = pb::StatusResponse { db_size: 5, ..Default::default() };
        let json = from_protobuf(&status.response, reply.encode_to_vec().into()).unwrap();
        assert_eq!(json, r#"{"dbSize":"5"}"#);
    }
}
