//! The JSON gateway's parser: arbitrary bodies in arbitrary chunks, requests of any message type,
//! and arbitrary paths and headers.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use norn_server::client_api::http::json::values::{Json, JsonSplitter};
use norn_server::client_api::http::json::{self, MethodTypes};
use norn_server::client_api::http::{gateway, paths};
use prost::Message as _;
use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor};
use serde::de::IgnoredAny;
use serde_json::error::Category;

use crate::choices::FuzzInput;
use crate::memory;
use pieces::JSON_FRAGMENTS;

#[path = "../../tests/programs/httpdiff/pieces.rs"]
mod pieces;

/// Methods with different request types: a large one with every kind of field, a small one, a
/// streaming one, and ones with lists of names.
const PATHS: &[&str] =
    &["/v3/kv/txn", "/v3/kv/range", "/v3/watch", "/v3/cluster/member/add", "/v3/maintenance/alarm"];

/// Maximum number of prefixes of the input that are parsed too. Each costs another parse.
const PREFIXES_MAX: usize = 64;

/// A list that has just grown has 48 bytes for each value, and a value may be one byte.
const SPLIT_MEMORY_FACTOR: usize = 64;
const SPLIT_FIXED_MEMORY_BYTES: usize = 4 << 10;
/// An empty message still allocates its maps, and an error message repeats the rejected text.
const CONVERT_MEMORY_FACTOR: usize = 200;
const CONVERT_FIXED_MEMORY_BYTES: usize = 16 << 10;
/// An upper bound on the length of the generated headers.
const HEADER_BYTES_MAX: usize = 200;
const HEADER_MEMORY_FACTOR: usize = 10;
const HEADER_FIXED_MEMORY_BYTES: usize = 8 << 10;

/// The JSON values of a text, and the message of the error that ended it, if any.
type SplitText = (Vec<Vec<u8>>, Option<String>);

/// Feeds a path with headers, arbitrary bytes, or JSON-like text. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    let mode = choices.byte() % 4;
    if mode == 0 {
        check_path(&generate_path(&mut choices));
        check_headers(&generate_headers(&mut choices));
        return;
    }

    let descriptor = pick_descriptor(&mut choices);
    let chunk_bytes = 1 + choices.below(16);
    if mode == 1 {
        check_body(&descriptor, choices.rest(), chunk_bytes);
    } else {
        let text = generate_json(&descriptor, &mut choices);
        check_body(&descriptor, text.as_bytes(), chunk_bytes);
    }
}

fn pick_descriptor(choices: &mut FuzzInput<'_>) -> MessageDescriptor {
    let path = PATHS[choices.below(PATHS.len())];
    let (service, method) = gateway::method_for_path(path).expect("a path that is bound");
    MethodTypes::lookup(service, method).expect("a bound method has message types").request
}

/// Generates text that resembles a request, which random bytes rarely do: field names and values of
/// any kind.
fn generate_json(descriptor: &MessageDescriptor, choices: &mut FuzzInput<'_>) -> String {
    let mut text = String::new();
    let mut descriptor = descriptor.clone();
    while !choices.is_done() {
        let adds_field = choices.byte() % 4 < 2;
        if adds_field {
            let fields: Vec<_> = descriptor.fields().collect();
            if fields.is_empty() {
                text.push('}');
                continue;
            }

            let field = &fields[choices.below(fields.len())];
            if let Some(nested) = open_field(&mut text, field, choices) {
                descriptor = nested;
            }
        } else {
            text.push_str(JSON_FRAGMENTS[choices.below(JSON_FRAGMENTS.len())]);
        }

        // Without an outermost brace or bracket, no text is a request.
        if !text.starts_with(['{', '[']) {
            text.insert(0, '{');
        }
    }
    text
}

/// Appends a field's name and the opening brackets of its value, so that the value is often of the
/// right kind. Returns the field's type if it is a message.
fn open_field(
    text: &mut String,
    field: &FieldDescriptor,
    choices: &mut FuzzInput<'_>,
) -> Option<MessageDescriptor> {
    let name = if choices.bool() { field.name() } else { field.json_name() };
    if !text.is_empty() && !text.ends_with(['{', '[', ':', ',']) {
        text.push(',');
    }
    text.push_str(&format!("\"{name}\":"));

    if field.is_list() {
        text.push('[');
    }

    let nested = field.kind().as_message().cloned();
    if nested.is_some() {
        text.push('{');
    }
    nested
}

/// Splits text into its values, fed in chunks. Values are copied because they may share the
/// parser's buffers, and only the parser's memory should be measured.
fn split_values(text: &[u8], chunk_bytes: usize) -> SplitText {
    memory::with_limit(text.len(), SPLIT_MEMORY_FACTOR, SPLIT_FIXED_MEMORY_BYTES, || {
        let mut splitter = JsonSplitter::default();
        let mut values = Vec::new();
        for chunk in text.chunks(chunk_bytes) {
            splitter.push(chunk);
            loop {
                match splitter.next_json() {
                    Ok(Some(value)) => values.push(value.as_bytes().to_vec()),
                    Ok(None) => break,
                    Err(error) => return (values, Some(error.to_string())),
                }
            }
        }

        loop {
            match splitter.last_json() {
                Ok(Some(value)) => values.push(value.as_bytes().to_vec()),
                Ok(None) => return (values, None),
                Err(error) => return (values, Some(error.to_string())),
            }
        }
    })
}

/// Reads a text that has exactly one value.
fn parse_single_value(text: &[u8]) -> Json {
    let mut splitter = JsonSplitter::default();
    splitter.push(text);
    splitter.last_json().ok().flatten().expect("a value parses again")
}

/// Splits a request body into values, and converts each to a message. The values must not depend on
/// the chunking.
fn check_body(descriptor: &MessageDescriptor, text: &[u8], chunk_bytes: usize) {
    let at_once = split_values(text, text.len().max(1));
    assert_eq!(at_once, split_values(text, chunk_bytes), "in chunks of {chunk_bytes}");

    let (values, error_message) = at_once;
    assert!(error_message.as_ref().is_none_or(|message| !message.is_empty()));
    compare_with_serde(text, &values, error_message.as_deref());
    check_prefixes(text);

    for value in &values {
        check_conversion(descriptor, value);
    }
}

/// Parses prefixes of the text, so that errors and EOFs occur at every position.
fn check_prefixes(text: &[u8]) {
    for len in 1..text.len().min(PREFIXES_MAX) {
        let prefix = &text[..len];
        let (values, error_message) = split_values(prefix, len);
        compare_with_serde(prefix, &values, error_message.as_deref());
    }
}

/// Compares with serde's parser, which must accept the same values and stop at the same point. Only
/// arrays and objects are compared, because serde needs to see where a number ends.
fn compare_with_serde(text: &[u8], values: &[Vec<u8>], error_message: Option<&str>) {
    let mut stream = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    for position in 0.. {
        let start = stream.byte_offset();
        let next = stream.next();

        let first_byte = text[start..].iter().find(|byte| !byte.is_ascii_whitespace());
        if first_byte.is_some_and(|byte| !matches!(byte, b'{' | b'[')) {
            return;
        }

        match next {
            None => {
                assert_eq!((values.len(), error_message), (position, None));
                return;
            }
            Some(Ok(_)) => {
                let expected = text[start..stream.byte_offset()].trim_ascii();
                let found = values.get(position).map(Vec::as_slice);
                assert_eq!(found, Some(expected), "value {position}");
            }
            Some(Err(error)) => {
                assert_eq!(values.len(), position, "{error}");
                compare_errors(error_message.expect("an error has a message"), &error);
                return;
            }
        }
    }
}

/// Checks that the gateway reports an unexpected EOF only if serde does.
///
/// The converse does not hold, because serde counts the digits of an escape before it validates
/// them.
fn compare_errors(message: &str, serde_error: &serde_json::Error) {
    // Serde calls a truncated number an invalid one.
    let is_invalid_number = serde_error.to_string().starts_with("invalid number");
    let ends_early = is_invalid_number || serde_error.classify() == Category::Eof;
    assert!(message != "unexpected EOF" || ends_early, "{serde_error}");
}

/// Converts one JSON value to a message. It is rejected, or round-trips.
fn check_conversion(descriptor: &MessageDescriptor, text: &[u8]) {
    let value = parse_single_value(text);
    let convert = || json::to_protobuf(descriptor, &value);
    let result =
        memory::with_limit(text.len(), CONVERT_MEMORY_FACTOR, CONVERT_FIXED_MEMORY_BYTES, convert);

    match result {
        Ok(message) => check_round_trip(descriptor, &message),
        Err(error) => assert!(error.to_string().starts_with("proto: "), "{error}"),
    }
}

/// Encodes a decoded message as JSON. The gateway and `prost_reflect` must both decode the same
/// message from it.
fn check_round_trip(descriptor: &MessageDescriptor, message: &Bytes) {
    let text = json::from_protobuf(descriptor, message.clone()).expect("our own message");
    assert_eq!(split_values(text.as_bytes(), 7), (vec![text.as_bytes().to_vec()], None));

    let value = parse_single_value(text.as_bytes());
    assert_eq!(json::to_protobuf(descriptor, &value), Ok(message.clone()), "{text}");

    let mut reader = serde_json::Deserializer::from_str(&text);
    let reference = DynamicMessage::deserialize(descriptor.clone(), &mut reader);
    let reference = reference.expect("our own encoding");
    assert_eq!(reference.encode_to_vec(), *message, "{text}");

    check_html_escaping(&text);
}

/// Checks that escaping removes HTML's special characters, and keeps the JSON value.
fn check_html_escaping(text: &str) {
    let escaped = json::escaped_for_html(text.to_owned());
    assert!(!escaped.contains(['<', '>', '&']));

    let after = serde_json::from_str::<serde_json::Value>(&escaped).expect("it is still JSON");
    let before = serde_json::from_str::<serde_json::Value>(text).expect("it is JSON");
    assert_eq!(after, before);
}

fn generate_path(choices: &mut FuzzInput<'_>) -> String {
    const FRAGMENTS: [&str; 12] =
        ["/", "v3", "v3beta", "kv", "range", ".", "..", "%2e", "%", "%61", "put", "lease"];

    let mut path = String::from("/");
    for _ in 0..choices.below(10) {
        path.push_str(FRAGMENTS[choices.below(FRAGMENTS.len())]);
    }

    let ascii_suffix = choices.bytes(20).iter().map(|byte| char::from(byte & 0x7f));
    path.extend(ascii_suffix);
    path
}

/// Checks that a path is served, rejected or redirected, and that a redirect never leads to another
/// one.
fn check_path(path: &str) {
    let Ok(uri) = path.parse::<Uri>() else { return };
    let is_valid = paths::reject_invalid(&uri).is_none();
    assert_eq!(is_valid, paths::percent_decode(uri.path()).is_some());

    let redirect =
        |uri: &Uri| paths::redirect_to_canonical(&Method::GET, uri, Some(gateway::PATH_PREFIX));
    if let Some(response) = redirect(&uri).filter(|_| is_valid) {
        let location = response.headers().get("location").expect("a redirect has a location");
        let location = location.to_str().expect("the location is ASCII");
        let target: Uri = location.parse().expect("the location is a valid URI");
        assert!(redirect(&target).is_none(), "{uri} leads to {target}, and further");
    } else if is_valid && gateway::method_for_path(uri.path()).is_some() {
        assert!(gateway::is_gateway_path(uri.path()), "{uri}");
    }
}

fn generate_headers(choices: &mut FuzzInput<'_>) -> HeaderMap {
    const NAMES: [&str; 4] =
        ["grpc-timeout", "authorization", "grpc-metadata-x-bin", "grpc-metadata-a"];

    let mut headers = HeaderMap::new();
    for _ in 0..choices.below(4) {
        let name = HeaderName::from_static(NAMES[choices.below(NAMES.len())]);
        if let Ok(value) = HeaderValue::from_bytes(choices.bytes(20)) {
            headers.append(name, value);
        }
    }
    headers
}

/// Checks that headers are accepted, or rejected with a message.
fn check_headers(headers: &HeaderMap) {
    let read = || gateway::read_metadata(headers);
    let result =
        memory::with_limit(HEADER_BYTES_MAX, HEADER_MEMORY_FACTOR, HEADER_FIXED_MEMORY_BYTES, read);

    match result {
        Ok(metadata) => assert!(metadata.headers.len() <= headers.len()),
        Err(error) => assert!(error.to_string().starts_with("invalid "), "{error}"),
    }
}
