//! The gateway's JSON reader: a generated stream of requests in every spelling that protobuf's JSON
//! mapping allows, some with a defect. `serde_json` decides what is well-formed.

use norn_proto::etcdserverpb as pb;
use norn_server::formats::json::values::JsonSplitter;
use norn_server::formats::json::{self, MethodTypes};
use prost::Message as _;
use serde::de::IgnoredAny;

use super::{Check, draw_size};
use crate::rng::Rng;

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

pub(super) fn run(mut rng: Rng, steps: &mut Vec<String>) -> Check {
    let mut splitter = JsonSplitter::default();
    for _ in 0..4 {
        let (method, text, expected) = draw_request(&mut rng);
        steps.push(text.clone());
        let padded = format!("{}{text}", space(&mut rng));
        let mut rest = padded.as_bytes();
        while !rest.is_empty() {
            require_eq!(splitter.next_json(), Ok(None));
            let len = draw_size(&mut rng, rest.len());
            splitter.push(&rest[..len]);
            rest = &rest[len..];
        }
        let value = splitter.next_json().map_err(|error| error.to_string())?;
        let value = value.ok_or("the request is not complete")?;
        require_eq!((value.as_bytes(), splitter.buffered_len()), (text.as_bytes(), 0));
        let types = MethodTypes::lookup(method.0, method.1).ok_or("an unknown method")?;
        require_eq!(json::to_protobuf(&types.question, &value).ok().map(Vec::from), expected);
    }
    require_eq!(splitter.last_json(), Ok(None));
    (0..4).try_for_each(|_| check_syntax(&mut rng, steps))
}

/// Changes one byte of a value, or cuts it off.
fn check_syntax(rng: &mut Rng, steps: &mut Vec<String>) -> Check {
    let mut text = format!("[{}]", draw_value(rng, 3)).into_bytes();
    let at = rng.between(1, text.len() as u64 - 1) as usize;
    match rng.below(4) {
        0 => text.truncate(at),
        1 => drop(text.remove(at)),
        _ => text.insert(at, *rng.pick(b"{}[],:\"\\-+.0e \x1fux")),
    }
    steps.push(text.escape_ascii().to_string());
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

fn join(rng: &mut Rng, (open, close): (char, char), items: &[String]) -> String {
    let items: Vec<_> =
        items.iter().map(|item| format!("{}{item}{}", space(rng), space(rng))).collect();
    format!("{open}{}{}{close}", items.join(","), space(rng))
}

fn member(rng: &mut Rng, name: &str, value: &str) -> String {
    format!("\"{name}\"{}:{}{value}", space(rng), space(rng))
}

fn object(rng: &mut Rng, mut members: Vec<String>) -> String {
    if rng.chance_permille(400) {
        let unknown = draw_value(rng, 2);
        members.push(member(rng, "unknown", &unknown));
    }
    let first = rng.below(members.len() as u64 + 1) as usize;
    members.rotate_left(first);
    join(rng, ('{', '}'), &members)
}

fn draw_value(rng: &mut Rng, depth: u64) -> String {
    let kind = rng.below(if depth == 0 { 3 } else { 5 });
    let count = if kind < 3 { 0 } else { rng.below(3) };
    let items: Vec<String> = (0..count).map(|_| draw_value(rng, depth - 1)).collect();
    match kind {
        0 => rng.pick(&NUMBERS).0.to_owned(),
        1 => rng.pick(&BOOLEANS).0.to_owned(),
        2 => format!("\"{}\"", rng.pick(&STRING_PARTS[..6]).0),
        3 => join(rng, ('[', ']'), &items),
        _ => {
            let members: Vec<String> = items.iter().map(|item| member(rng, "k", item)).collect();
            join(rng, ('{', '}'), &members)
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

/// Returns the service and method, the text, and the message that it stands for.
fn draw_request(rng: &mut Rng) -> ((&'static str, &'static str), String, Option<Vec<u8>>) {
    if rng.chance_permille(300) {
        let parts = [spelling(rng, &STRING_PARTS), spelling(rng, &STRING_PARTS)];
        let name = member(rng, "name", &format!("\"{}{}\"", parts[0].0, parts[1].0));
        let expected = parts.iter().map(|part| part.1).collect::<Option<String>>();
        let expected = expected.map(|name| pb::AuthRoleAddRequest { name }.encode_to_vec());
        return (("etcdserverpb.Auth", "RoleAdd"), object(rng, vec![name]), expected);
    }
    let mut texts = Vec::new();
    let mut success = Vec::new();
    for _ in 0..rng.below(3) {
        let (text, range) = draw_range(rng);
        let name = *rng.pick(&["request_range", "requestRange"]);
        let mut members = vec![member(rng, name, &text)];
        let has_both = rng.chance_permille(50);
        members.extend(has_both.then(|| member(rng, "request_put", "{}")));
        texts.push(object(rng, members));
        let request = range.filter(|_| !has_both).map(pb::request_op::Request::RequestRange);
        success.push(request.map(|request| pb::RequestOp { request: Some(request) }));
    }
    let list = join(rng, ('[', ']'), &texts);
    let members = vec![member(rng, "success", &list)];
    let expected = success.into_iter().collect::<Option<Vec<_>>>();
    let expected = expected.map(|success| pb::TxnRequest { success, ..Default::default() });
    (("etcdserverpb.KV", "Txn"), object(rng, members), expected.map(|txn| txn.encode_to_vec()))
}

fn draw_range(rng: &mut Rng) -> (String, Option<pb::RangeRequest>) {
    let key = spelling(rng, &BYTES);
    let limit = spelling(rng, &NUMBERS);
    let order = spelling(rng, &SORT_ORDERS);
    let keys_only = spelling(rng, &BOOLEANS);
    let is_number = limit.0.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    let quote = if is_number && rng.chance_permille(500) { "\"" } else { "" };
    let mut members = vec![
        member(rng, "key", key.0),
        member(rng, "limit", &format!("{quote}{}{quote}", limit.0)),
        member(rng, "sortOrder", order.0),
        member(rng, "keys_only", keys_only.0),
    ];
    let is_duplicate = rng.chance_permille(50);
    members.extend(is_duplicate.then(|| member(rng, "keysOnly", "true")));
    let range = || {
        let key = key.1?.into();
        let limit = limit.1?;
        let sort_order = order.1?;
        let keys_only = keys_only.1?;
        Some(pb::RangeRequest { key, limit, sort_order, keys_only, ..Default::default() })
    };
    (object(rng, members), range().filter(|_| !is_duplicate))
}
