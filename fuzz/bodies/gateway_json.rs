//! The JSON gateway's parser: arbitrary bodies in arbitrary chunks, requests of any message type,
//! and arbitrary paths and headers.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use norn_server::client_api::http::json::values::{Json, JsonSplitter};
use norn_server::client_api::http::json::{self, MethodTypes};
use norn_server::client_api::http::{gateway, paths};
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor};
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

/// Feeds a path with headers, arbitrary bytes, or JSON-like text. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 4 {
        0 => check_path_and_headers(&mut choices),
        1 => {
            let descriptor = pick_descriptor(&mut choices);
            let step = 1 + choices.below(16);
            check_body(&descriptor, choices.rest(), step);
        }
        _ => {
            let descriptor = pick_descriptor(&mut choices);
            let step = 1 + choices.below(16);
            let text = generate_json(&descriptor, &mut choices);
            check_body(&descriptor, text.as_bytes(), step);
        }
    }
}

fn pick_descriptor(choices: &mut FuzzInput<'_>) -> MessageDescriptor {
    let path = PATHS[choices.below(PATHS.len())];
    let (service, method) = gateway::method_for_path(path).expect("a path that is bound");
    MethodTypes::lookup(service, method).expect("what is bound has a shape").request
}

/// Generates text that resembles a request, which random bytes rarely do: field names and values of
/// any kind.
fn generate_json(descriptor: &MessageDescriptor, choices: &mut FuzzInput<'_>) -> String {
    let mut text = String::new();
    let mut descriptor = descriptor.clone();
    while !choices.is_done() {
        match choices.byte() % 4 {
            // A field. Its value is often of the right kind.
            0 | 1 => {
                let fields: Vec<_> = descriptor.fields().collect();
                if fields.is_empty() {
                    text.push('}');
                    continue;
                }
                let field = &fields[choices.below(fields.len())];
                let name = if choices.bool() { field.name() } else { field.json_name() };
                if !text.is_empty() && !text.ends_with(['{', '[', ':', ',']) {
                    text.push(',');
                }
                text.push_str(&format!("\"{name}\":"));
                if field.is_list() {
                    text.push('[');
                }
                if let Some(inner) = field.kind().as_message() {
                    text.push('{');
                    descriptor = inner.clone();
                }
            }
            _ => text.push_str(JSON_FRAGMENTS[choices.below(JSON_FRAGMENTS.len())]),
        }
        // Without an outermost brace or bracket, no text is a request.
        if !text.starts_with(['{', '[']) {
            text.insert(0, '{');
        }
    }
    text
}

type Outcome = (Vec<Vec<u8>>, Option<String>);

/// Splits text, fed in chunks of `step` bytes, into its values and the error that ended it. Values
/// are copied because they may share the parser's buffers, and only the parser's memory should be
/// measured.
fn split_values(text: &[u8], step: usize) -> Outcome {
    // The factor 64 is for lists: a list that has just grown has 48 bytes for each value, and a
    // value may be one byte.
    memory::with_limit(text.len(), 64, 4 << 10, || {
        let mut values = JsonSplitter::default();
        let mut got = Vec::new();
        for chunk in text.chunks(step) {
            values.push(chunk);
            loop {
                match values.next_json() {
                    Ok(Some(value)) => got.push(value.as_bytes().to_vec()),
                    Ok(None) => break,
                    Err(error) => return (got, Some(error.to_string())),
                }
            }
        }
        loop {
            match values.last_json() {
                Ok(Some(value)) => got.push(value.as_bytes().to_vec()),
                Ok(None) => return (got, None),
                Err(error) => return (got, Some(error.to_string())),
            }
        }
    })
}

/// Reads a text that has exactly one value.
fn parse_single_value(text: &[u8]) -> Json {
    let mut values = JsonSplitter::default();
    values.push(text);
    values.last_json().ok().flatten().expect("a value parses again")
}

fn check_body(descriptor: &MessageDescriptor, text: &[u8], step: usize) {
    let outcome = split_values(text, text.len().max(1));
    assert_eq!(outcome, split_values(text, step), "in chunks of {step}");
    let (got, error_message) = outcome;
    assert!(error_message.as_ref().is_none_or(|text| !text.is_empty()));
    compare_with_serde(text, &got, error_message.as_deref());
    // Also parse every prefix, so that errors and EOFs occur at every position.
    for end in 1..text.len().min(PREFIXES_MAX) {
        let (got, error_message) = split_values(&text[..end], end);
        compare_with_serde(&text[..end], &got, error_message.as_deref());
    }
    for text in &got {
        let value = parse_single_value(text);
        // An empty message still allocates its maps, and an error message repeats the rejected
        // text.
        match memory::with_limit(text.len(), 200, 16 << 10, || {
            json::to_protobuf(descriptor, &value)
        }) {
            Ok(message) => check_round_trip(descriptor, &message),
            Err(error) => assert!(error.to_string().starts_with("proto: "), "{error}"),
        }
    }
}

/// Compares with serde's parser, which must accept the same values and stop at the same point. Only
/// arrays and objects are compared, because serde needs to see where a number ends.
fn compare_with_serde(text: &[u8], got: &[Vec<u8>], error_message: Option<&str>) {
    let mut stream = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    for at in 0.. {
        let begins = stream.byte_offset();
        let next = stream.next();
        let first = text[begins..].iter().find(|byte| !byte.is_ascii_whitespace());
        if first.is_some_and(|byte| !matches!(byte, b'{' | b'[')) {
            return;
        }
        match next {
            None => {
                assert_eq!((got.len(), error_message), (at, None));
                return;
            }
            Some(Ok(_)) => {
                let value = text[begins..stream.byte_offset()].trim_ascii();
                assert_eq!(got.get(at).map(Vec::as_slice), Some(value), "value {at}");
            }
            Some(Err(error)) => {
                assert_eq!(got.len(), at, "{error}");
                let error_message = error_message.expect("an error has a message");
                // Serde reports an early end in two more cases: it counts the digits of an escape
                // before it looks at them, and it calls a number that ends early an invalid one.
                let is_number = error.to_string().starts_with("invalid number");
                let ends_early = is_number || error.classify() == Category::Eof;
                assert!(error_message != "unexpected EOF" || ends_early, "{error}");
                return;
            }
        }
    }
}

/// Encodes a decoded message as JSON. Both parsers must decode the same message from it.
fn check_round_trip(descriptor: &MessageDescriptor, message: &Bytes) {
    let text = json::from_protobuf(descriptor, message.clone()).expect("our own message is one");
    assert_eq!(split_values(text.as_bytes(), 7), (vec![text.as_bytes().to_vec()], None));
    assert_eq!(
        json::to_protobuf(descriptor, &parse_single_value(text.as_bytes())),
        Ok(message.clone()),
        "{text}"
    );
    let mut reader = serde_json::Deserializer::from_str(&text);
    let theirs = DynamicMessage::deserialize(descriptor.clone(), &mut reader)
        .expect("what is written is read");
    assert_eq!(theirs.encode_to_vec(), *message, "{text}");
    let escaped = json::escaped_for_html(text.clone());
    assert!(!escaped.contains(['<', '>', '&']));
    let same = serde_json::from_str::<serde_json::Value>(&escaped).expect("it is still JSON");
    assert_eq!(same, serde_json::from_str::<serde_json::Value>(&text).expect("it is JSON"));
}

/// Feeds a path and headers. The path is served, rejected or redirected, and a redirect never leads
/// to another one. Headers are accepted or rejected with a message.
fn check_path_and_headers(choices: &mut FuzzInput<'_>) {
    const STEPS: [&str; 12] =
        ["/", "v3", "v3beta", "kv", "range", ".", "..", "%2e", "%", "%61", "put", "lease"];
    let mut path = String::from("/");
    for _ in 0..choices.below(10) {
        path.push_str(STEPS[choices.below(STEPS.len())]);
    }
    path.extend(choices.bytes(20).iter().map(|byte| char::from(byte & 0x7f)));
    if let Ok(uri) = path.parse::<Uri>() {
        let understood = paths::reject_invalid(&uri).is_none();
        assert_eq!(understood, paths::percent_decode(uri.path()).is_some());
        let elsewhere =
            |uri: &Uri| paths::redirect_to_canonical(&Method::GET, uri, Some(gateway::PATH_PREFIX));
        if let Some(response) = elsewhere(&uri).filter(|_| understood) {
            let to = response.headers().get("location").expect("a redirect has a location");
            let to: Uri = to
                .to_str()
                .ok()
                .and_then(|to| to.parse().ok())
                .expect("the location is a valid URI");
            assert!(elsewhere(&to).is_none(), "{uri} leads to {to}, and further");
        } else if understood && gateway::method_for_path(uri.path()).is_some() {
            assert!(gateway::is_gateway_path(uri.path()), "{uri}");
        }
    }
    let mut headers = HeaderMap::new();
    for _ in 0..choices.below(4) {
        let names = ["grpc-timeout", "authorization", "grpc-metadata-x-bin", "grpc-metadata-a"];
        let name = HeaderName::from_static(names[choices.below(names.len())]);
        if let Ok(value) = HeaderValue::from_bytes(choices.bytes(20)) {
            headers.append(name, value);
        }
    }
    match memory::with_limit(200, 10, 8 << 10, || gateway::read_metadata(&headers)) {
        Ok(metadata) => assert!(metadata.headers.len() <= headers.len()),
        Err(error) => assert!(error.to_string().starts_with("invalid "), "{error}"),
    }
}
