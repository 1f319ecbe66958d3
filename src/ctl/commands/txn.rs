//! `txn`: comparisons and two lists of requests, read from stdin.

use std::io::BufRead;
use std::time::Duration;

use norn_command::exit::{self, CommandError, CommandResult, bad_args};
use norn_go as go;
use norn_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use tokio::sync::oneshot;

use super::kv;
use crate::context::Context;
use crate::flag_defaults::{grammar, spec};
use crate::print::Reply;
use crate::typed_line::{quoted_prefix, split_words};
use norn_client::method;

/// How long to wait for text after the last section. A terminal or a pipe may stay open.
const END_OF_INPUT_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) async fn txn(context: &Context) -> CommandResult {
    if !context.line.args.is_empty() {
        return bad_args("txn command does not accept argument");
    }

    let request = read_stdin(context.line.bool("interactive")).await?;

    let client = context.client().await?;
    let reply = client.call(&method::TXN, &request).await?;
    context.printer.print(&Reply::Txn(&reply))
}

/// Reads a transaction, and checks that no text follows it. One empty line too many would otherwise
/// turn the requests of one section into those of the next, and drop the last ones.
async fn read_stdin(is_interactive: bool) -> CommandResult<pb::TxnRequest> {
    let (sender, request) = oneshot::channel();
    let rest = tokio::task::spawn_blocking(move || {
        let input = &mut norn_command::stdin::Text::default();
        let request = read_txn(input, |prompt| {
            if is_interactive {
                println!("{prompt}");
            }
        })?;

        // The receiver is gone only if the program is ending.
        let _ = sender.send(request);
        require_end(input)
    });

    let Ok(request) = request.await else {
        return Err(rest.await.map_err(invalid)?.expect_err("only an error prevents the request"));
    };
    if let Ok(checked) = tokio::time::timeout(END_OF_INPUT_TIMEOUT, rest).await {
        checked.map_err(invalid)??;
    }
    Ok(request)
}

fn require_end(input: &mut dyn BufRead) -> CommandResult {
    for line in input.lines() {
        let line = line.map_err(invalid)?;
        if !line.trim().is_empty() {
            return Err(invalid(format!(
                "unexpected {line:?} after the failure requests: each empty line ends a section"
            )));
        }
    }
    Ok(())
}

fn invalid(message: impl std::fmt::Display) -> CommandError {
    CommandError::new(exit::INVALID_INPUT, message)
}

/// Reads the three sections of a transaction. An empty line ends each; the end of the input may end
/// the last.
fn read_txn(
    input: &mut dyn BufRead,
    mut prompt_for: impl FnMut(&str),
) -> CommandResult<pb::TxnRequest> {
    prompt_for("compares:");
    let mut compare = Vec::new();
    for line in read_section(input, false)? {
        compare.push(parse_compare(&line)?);
    }

    prompt_for("success requests (get, put, del):");
    let mut success = Vec::new();
    for line in read_section(input, false)? {
        success.push(parse_request(&line)?);
    }

    prompt_for("failure requests (get, put, del):");
    let mut failure = Vec::new();
    for line in read_section(input, true)? {
        failure.push(parse_request(&line)?);
    }

    Ok(pb::TxnRequest { compare, success, failure })
}

fn read_section(input: &mut dyn BufRead, is_last: bool) -> CommandResult<Vec<String>> {
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        let bytes = input.read_line(&mut line).map_err(invalid)?;
        if bytes == 0 {
            return if is_last { Ok(lines) } else { Err(invalid("EOF")) };
        }
        let line = line.trim();
        if line.is_empty() {
            return Ok(lines);
        }
        lines.push(line.to_owned());
    }
}

/// Reads a comparison of the form `target("key") op "value"`.
fn parse_compare(line: &str) -> CommandResult<pb::Compare> {
    let parts = split_compare(line);
    let Some(Comparison { target, key, op, value, rest }) = parts else {
        return Err(invalid(format!(
            "malformed comparison: {line}; got {}",
            PartialComparison(line)
        )));
    };

    let is_comment = rest.trim_start().starts_with('#');
    if !rest.is_empty() && !is_comment {
        return Err(invalid(format!("unexpected {rest:?}: put each comparison on its own line")));
    }

    let invalid_request = || invalid(format!("invalid txn compare request: {line}"));
    let number =
        || go::parse_int_radix(&String::from_utf8_lossy(&value), 10).map_err(|_| invalid_request());
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.clone().into())),
        "lease" => {
            let id = go::parse_int_radix(&String::from_utf8_lossy(&value), 16)
                .map_err(|_| invalid_request())?;
            (CompareTarget::Lease, TargetUnion::Lease(id))
        }
        _ => return Err(invalid_request()),
    };

    let result = match op {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        _ => return Err(invalid_request()),
    };

    Ok(pb::Compare {
        result: result as i32,
        target: target as i32,
        key: key.into(),
        range_end: Default::default(),
        target_union: Some(union),
    })
}

struct Comparison<'a> {
    target: &'a str,
    key: Vec<u8>,
    op: &'a str,
    value: Vec<u8>,
    /// The text after a quoted value.
    rest: &'a str,
}

/// Splits a comparison as Go's `Sscanf` does: unlike in a request, any Unicode whitespace separates
/// the parts.
fn split_compare(line: &str) -> Option<Comparison<'_>> {
    let (target, rest) = line.split_once('(')?;
    let (key, rest) = string_literal(rest.trim_start())?;
    let (op, value) = rest.strip_prefix(')')?.trim_start().split_once(char::is_whitespace)?;
    let (value, rest) = match value.trim() {
        quoted if quoted.starts_with(['"', '`']) => string_literal(quoted)?,
        // A number needs no quotes.
        bare => (bare.as_bytes().to_vec(), ""),
    };
    Some(Comparison { target: target.trim(), key, op, value, rest })
}

/// Reads a string in double quotes, or a raw one in backquotes. Also returns the rest of the text.
fn string_literal(text: &str) -> Option<(Vec<u8>, &str)> {
    match text.strip_prefix('`') {
        Some(raw) => raw.split_once('`').map(|(raw, rest)| (raw.into(), rest)),
        None => quoted_prefix(text),
    }
}

/// The parts of a comparison that could be read, for the error message.
struct PartialComparison<'a>(&'a str);

impl std::fmt::Display for PartialComparison<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (target, rest) = self.0.split_once('(').unwrap_or((self.0, ""));
        let (key, rest) = quoted_prefix(rest).unwrap_or_default();
        let op = rest.strip_prefix(')').unwrap_or("").split_whitespace().next().unwrap_or("");
        write!(f, "{target}({}) {op} \"\"", go::quote(&key))
    }
}

fn parse_request(line: &str) -> CommandResult<pb::RequestOp> {
    let invalid_request = || invalid(format!("invalid txn request: {line}"));
    let args = split_words(line).ok_or_else(invalid_request)?;
    let (verb, rest) = args.split_first().ok_or_else(invalid_request)?;
    let verb = match verb.as_str() {
        verb @ ("get" | "put" | "del") => verb,
        _ => return Err(invalid_request()),
    };

    let line = grammar("etcdctl").parse_command(spec(verb), rest).map_err(|_| invalid_request())?;
    let request = match verb {
        "get" => Request::RequestRange(kv::range_request(&line)?),
        "put" => Request::RequestPut(kv::put_request(&line, false)?),
        _ => Request::RequestDeleteRange(kv::delete_request(&line)?),
    };
    Ok(pb::RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> CommandResult<pb::TxnRequest> {
        parse_bytes(text.as_bytes())
    }

    fn parse_bytes(mut bytes: &[u8]) -> CommandResult<pb::TxnRequest> {
        read_txn(&mut bytes, |_| {})
    }

    #[test]
    fn txn_has_three_sections() {
        let t = parse("val(\"a\") = \"v\"\nver(\"b\") > \"0\"\n\nput 'c d' \"x\\ny\"\nget a --prefix\n\ndel d").unwrap();
        assert_eq!((t.compare.len(), t.success.len(), t.failure.len()), (2, 2, 1));
        assert_eq!(t.compare[1].target_union, Some(TargetUnion::Version(0)));
        let Some(Request::RequestPut(put)) = &t.success[0].request else { panic!() };
        assert_eq!((&put.key[..], &put.value[..]), (&b"c d"[..], &b"x\ny"[..]));
        let Some(Request::RequestRange(get)) = &t.success[1].request else { panic!() };
        assert_eq!(&get.range_end[..], b"b");
    }

    #[test]
    fn accepts_crlf() {
        let request = parse("val(\"é\") = \"1\"\r\n\r\nput é 2\r\n\r\n").unwrap();
        assert_eq!((request.compare.len(), request.success.len()), (1, 1));
    }

    #[test]
    fn malformed_txn_is_rejected() {
        let message = |text: &str| parse(text).unwrap_err().message;
        assert_eq!(
            message("val(\"a\") = \"va3\n\n\n"),
            "malformed comparison: val(\"a\") = \"va3; got val(\"a\") = \"\""
        );
        assert_eq!(
            message("mod(\"a\") ! \"va3\"\n\n\n"),
            "invalid txn compare request: mod(\"a\") ! \"va3\""
        );
        assert_eq!(
            message("mod(\"a\") > \"x\"\n\n\n"),
            "invalid txn compare request: mod(\"a\") > \"x\""
        );
        assert_eq!(message("\nputt c 1\n\n"), "invalid txn request: putt c 1");
        assert_eq!(message("mod(\"a\") > \"1\""), "EOF");
    }
}
