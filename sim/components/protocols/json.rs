//! The gateway's JSON reader: a generated stream of requests in every spelling that protobuf's JSON
//! mapping allows, some with a defect. `serde_json` decides what is well-formed.

use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;
use norn_proto::etcdserverpb as pb;
use norn_server::client_api::http::json::values::JsonSplitter;
use norn_server::client_api::http::json::{self, MethodTypes};
use prost::Message as _;
use serde::de::IgnoredAny;

use super::{Check, draw_size};

/// Spellings of a value, and the value. `None`: the request must be rejected.
const NUMBERS: [(&str, Option<i64>); 26] = [
    ("0", Some(0)),
    ("-0.00e99", Some(0)),
    ("120", Some(120)),
    ("-120.0", Some(-120)),
    ("1.2E2", Some(120)),
    ("0.12e+3", Some(120)),
    ("1200e-1", Some(120)),
    ("1e18", Some(1_000_000_000_000_000_000)),
    ("-9223372036854775808", Some(i64::MIN)),
    ("9223372036854775807", Some(i64::MAX)),
    ("9223372036854775808", None),
    ("1.5", None),
    ("1.25e1", None),
    ("125e-1", None),
    ("1e-2", None),
    ("1e999999999", None),
    ("null", Some(0)),
    ("true", None),
    ("[1]", None),
    ("\"\"", None),
    ("\" 1\"", None),
    ("\"1 \"", None),
    ("\"01\"", None),
    ("\"1.\"", None),
    ("\"1e+\"", None),
    ("\"1x\"", None),
];
const BYTES: [(&str, Option<&[u8]>); 9] = [
    (r#""""#, Some(b"")),
    (r#""+/8=""#, Some(b"\xfb\xff")),
    (r#""-_8=""#, Some(b"\xfb\xff")),
    (r#""+\/8""#, Some(b"\xfb\xff")),
    (r#""YWJj\r\n\r\nYQ==""#, Some(b"abca")),
    (r#""+_8=""#, None),
    (r#""YQ=""#, None),
    (r#""Y""#, None),
    ("1", None),
];
/// An unknown name is ignored.
const SORT_ORDERS: [(&str, Option<i32>); 5] = [
    (r#""DESCEND""#, Some(2)),
    ("1", Some(1)),
    (r#""NEW""#, Some(0)),
    ("1.5", None),
    ("false", None),
];
const BOOLEANS: [(&str, Option<bool>); 4] =
    [("true", Some(true)), ("false", Some(false)), (r#""true""#, None), ("1", None)];
const STRING_PARTS: [(&str, Option<&str>); 9] = [
    ("a: ,", Some("a: ,")),
    ("é", Some("é")),
    (r#"\b\f\n\r\t\"\\\/"#, Some("\x08\x0c\n\r\t\"\\/")),
    (r"\u00E9\u003c", Some("é<")),
    (r"\ud83d\ude00", Some("\u{1f600}")),
    (r"\ud800\udc00\udbff\udfff", Some("\u{10000}\u{10ffff}")),
    (r"\udc00\udc00", None),
    (r"\ud83d\ue000", None),
    (r"\ud83d------", None),
];

/// A request as JSON, and the protobuf encoding that it stands for.
struct Request {
    service: &'static str,
    method: &'static str,
    text: String,
    /// `None` if the request must be rejected.
    protobuf: Option<Vec<u8>>,
}

pub(super) fn run(mut rng: Rng, steps: &Steps) -> Check {
    let mut splitter = JsonSplitter::default();
    for _ in 0..4 {
        if steps.keeps_next(rng.state()) {
            check_request(&mut rng, steps, &mut splitter)?;
        }
    }
    require_eq!(splitter.last_json(), Ok(None));

    for _ in 0..4 {
        if steps.keeps_next(rng.state()) {
            check_syntax(&mut rng, steps)?;
        }
    }
    Ok(())
}

/// Pushes a request into the splitter in chunks, and converts the value that comes out.
fn check_request(rng: &mut Rng, steps: &Steps, splitter: &mut JsonSplitter) -> Check {
    let Request { service, method, text, protobuf } = draw_request(rng);
    steps.note(text.clone());

    let padded = format!("{}{text}", space(rng));
    let mut rest = padded.as_bytes();
    while !rest.is_empty() {
        require_eq!(splitter.next_json(), Ok(None));
        let len = draw_size(rng, rest.len());
        splitter.push(&rest[..len]);
        rest = &rest[len..];
    }

    let value = splitter.next_json().map_err(|error| error.to_string())?;
    let value = value.ok_or("the request is not complete")?;
    require_eq!((value.as_bytes(), splitter.buffered_len()), (text.as_bytes(), 0));

    let types = MethodTypes::lookup(service, method).ok_or("an unknown method")?;
    require_eq!(json::to_protobuf(&types.request, &value).ok().map(Vec::from), protobuf);
    Ok(())
}

/// Changes one byte of a value, or truncates it. The splitter must then agree with `serde_json`.
fn check_syntax(rng: &mut Rng, steps: &Steps) -> Check {
    let mut text = format!("[{}]", draw_value(rng, 3)).into_bytes();
    let at = rng.between(1, text.len() as u64 - 1) as usize;
    match rng.below(4) {
        0 => text.truncate(at),
        1 => drop(text.remove(at)),
        _ => text.insert(at, *rng.pick(b"{}[],:\"\\-+.0e \x1fux")),
    }
    steps.note(text.escape_ascii().to_string());

    let mut reference = serde_json::Deserializer::from_slice(&text).into_iter::<IgnoredAny>();
    let expected = reference.next().and_then(Result::ok).map(|_| &text[..reference.byte_offset()]);

    let mut splitter = JsonSplitter::default();
    splitter.push(&text);
    let value = splitter.last_json().ok().flatten();
    require_eq!(value.as_ref().map(|value| value.as_bytes()), expected);
    Ok(())
}

fn space(rng: &mut Rng) -> &'static str {
    rng.pick::<&str>(&["", "", "", " ", "\r\n\t"])
}

/// Joins items with commas between two brackets, with random whitespace.
fn join(rng: &mut Rng, open: char, close: char, items: &[String]) -> String {
    let items: Vec<_> =
        items.iter().map(|item| format!("{}{item}{}", space(rng), space(rng))).collect();
    format!("{open}{}{}{close}", items.join(","), space(rng))
}

fn member(rng: &mut Rng, name: &str, value: &str) -> String {
    format!("\"{name}\"{}:{}{value}", space(rng), space(rng))
}

/// Spells an object. Its members are rotated, and may include one that the reader must ignore.
fn object(rng: &mut Rng, mut members: Vec<String>) -> String {
    if rng.chance_permille(400) {
        let unknown = draw_value(rng, 2);
        members.push(member(rng, "unknown", &unknown));
    }

    let first = rng.below(members.len() as u64 + 1) as usize;
    members.rotate_left(first);
    join(rng, '{', '}', &members)
}

/// Draws a well-formed value that is nested at most `depth` levels deep.
fn draw_value(rng: &mut Rng, depth: u64) -> String {
    let kind = rng.below(if depth == 0 { 3 } else { 5 });
    let count = if kind < 3 { 0 } else { rng.below(3) };
    let items: Vec<String> = (0..count).map(|_| draw_value(rng, depth - 1)).collect();

    match kind {
        0 => rng.pick(&NUMBERS).0.to_owned(),
        1 => rng.pick(&BOOLEANS).0.to_owned(),
        2 => format!("\"{}\"", rng.pick(&STRING_PARTS[..6]).0),
        3 => join(rng, '[', ']', &items),
        _ => {
            let members: Vec<String> = items.iter().map(|item| member(rng, "k", item)).collect();
            join(rng, '{', '}', &members)
        }
    }
}

/// Mostly picks a valid spelling, so that most requests have one defect at most.
fn spelling<T: Copy>(
    rng: &mut Rng,
    all: &[(&'static str, Option<T>)],
) -> (&'static str, Option<T>) {
    let first = *rng.pick(all);
    let second = *rng.pick(all);
    if first.1.is_some() { first } else { second }
}

fn draw_request(rng: &mut Rng) -> Request {
    if rng.chance_permille(300) { draw_role_add(rng) } else { draw_txn(rng) }
}

/// Draws a request with a string field, which covers escape sequences.
fn draw_role_add(rng: &mut Rng) -> Request {
    let (first_text, first) = spelling(rng, &STRING_PARTS);
    let (second_text, second) = spelling(rng, &STRING_PARTS);
    let name_member = member(rng, "name", &format!("\"{first_text}{second_text}\""));
    let text = object(rng, vec![name_member]);

    let name: Option<String> = [first, second].into_iter().collect();
    let protobuf = name.map(|name| pb::AuthRoleAddRequest { name }.encode_to_vec());
    Request { service: "etcdserverpb.Auth", method: "RoleAdd", text, protobuf }
}

/// Draws a transaction of ranges, which covers lists, nested messages and a `oneof`.
fn draw_txn(rng: &mut Rng) -> Request {
    let mut op_texts = Vec::new();
    let mut ops = Vec::new();
    for _ in 0..rng.below(3) {
        let (range_text, range) = draw_range(rng);
        let name = *rng.pick(&["request_range", "requestRange"]);
        let mut members = vec![member(rng, name, &range_text)];

        // Two members of one `oneof` are a defect.
        let has_both = rng.chance_permille(50);
        if has_both {
            members.push(member(rng, "request_put", "{}"));
        }
        op_texts.push(object(rng, members));

        let request = range.filter(|_| !has_both).map(pb::request_op::Request::RequestRange);
        ops.push(request.map(|request| pb::RequestOp { request: Some(request) }));
    }

    let list = join(rng, '[', ']', &op_texts);
    let members = vec![member(rng, "success", &list)];
    let text = object(rng, members);

    let success: Option<Vec<_>> = ops.into_iter().collect();
    let txn = success.map(|success| pb::TxnRequest { success, ..Default::default() });
    let protobuf = txn.map(|txn| txn.encode_to_vec());
    Request { service: "etcdserverpb.KV", method: "Txn", text, protobuf }
}

/// Returns a range request as JSON, and its value unless it has a defect.
fn draw_range(rng: &mut Rng) -> (String, Option<pb::RangeRequest>) {
    let (key_text, key) = spelling(rng, &BYTES);
    let (limit_text, limit) = spelling(rng, &NUMBERS);
    let (sort_order_text, sort_order) = spelling(rng, &SORT_ORDERS);
    let (keys_only_text, keys_only) = spelling(rng, &BOOLEANS);

    // The mapping also allows a number in quotes.
    let is_number = limit_text.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    let quote = if is_number && rng.chance_permille(500) { "\"" } else { "" };
    let mut members = vec![
        member(rng, "key", key_text),
        member(rng, "limit", &format!("{quote}{limit_text}{quote}")),
        member(rng, "sortOrder", sort_order_text),
        member(rng, "keys_only", keys_only_text),
    ];

    // A field under both of its names is a defect.
    let is_duplicate = rng.chance_permille(50);
    if is_duplicate {
        members.push(member(rng, "keysOnly", "true"));
    }

    let range = match (key, limit, sort_order, keys_only) {
        (Some(key), Some(limit), Some(sort_order), Some(keys_only)) if !is_duplicate => {
            let key = key.into();
            Some(pb::RangeRequest { key, limit, sort_order, keys_only, ..Default::default() })
        }
        _ => None,
    };
    (object(rng, members), range)
}
