//! `get`, `put`, `del` and `compaction`.

use std::io::Read as _;
use std::time::Duration;

use bytes::Bytes;
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_command::flags::CommandLine;
use norn_go as go;
use norn_proto::etcdserverpb as pb;
use pb::range_request::{SortOrder, SortTarget};

use crate::connect::CallFailure;
use crate::context::Context;
use crate::print::{Format, Reply, prefix_end};
use norn_client::method;

pub(crate) async fn get(context: &Context) -> CommandResult {
    let request = range_request(&context.line)?;
    if context.line.bool("count-only") && context.printer.format != Format::Fields {
        return bad_args("--count-only is only for `--write-out=fields`");
    }

    let mut printer = context.printer;
    if context.line.bool("print-value-only") {
        if printer.format != Format::Simple {
            return bad_args("print-value-only is only for `--write-out=simple`");
        }
        printer.values_only = true;
    }

    let client = context.client().await?;
    // Servers stream only in key order, and ignore another sort target unless it has an order.
    let is_order_ignored =
        request.sort_target() != SortTarget::Key && request.sort_order() == SortOrder::None;
    let reply = if context.line.bool("stream") && !is_order_ignored {
        let responses = client.stream(&method::RANGE_STREAM, &request).await;
        let mut responses = responses.map_err(CallFailure::from)?;
        let mut merged = pb::RangeResponse::default();
        while let Some(chunk) = responses.next().await.map_err(CallFailure::from)? {
            let part = chunk.range_response.unwrap_or_default();
            merged.kvs.extend(part.kvs);
            merged.header = part.header.or(merged.header);
            merged.more |= part.more;
            merged.count = part.count.max(merged.count);
        }
        merged
    } else if request.serializable {
        client.call(&method::RANGE.without_leader(), &request).await?
    } else {
        client.call(&method::RANGE, &request).await?
    };
    printer.print(&Reply::Get(&reply))
}

/// The request of a `get` line, in a command or in a transaction.
pub(crate) fn range_request(line: &CommandLine) -> CommandResult<pb::RangeRequest> {
    if line.args.is_empty() {
        return bad_args(
            "get command needs one argument as key and an optional argument as range_end",
        );
    }
    check_prefix_conflict(line)?;
    if line.bool("keys-only") && line.bool("count-only") {
        return bad_args(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        );
    }

    let serializable = is_serializable(line)?;
    let (key, range_end) = key_range(line)?;
    line.limit_arguments(2)?;

    let bad_feature = |text: String| Err(CommandError::new(exit::BAD_FEATURE, text));
    let order = line.text("order");
    let sort_by = line.text("sort-by");
    let mut sort_order = match order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return bad_feature(format!("bad sort order {order}")),
    };
    let sort_target = match sort_by.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return bad_feature(format!("bad sort target {sort_by}")),
    };

    // Keys are in ascending order anyway, and servers refuse to stream a range with an explicit
    // order.
    if sort_target == SortTarget::Key && sort_order == SortOrder::Ascend && line.bool("stream") {
        sort_order = SortOrder::None;
    }

    for (what, min_flag, max_flag) in [
        ("CreateRev", "min-create-rev", "max-create-rev"),
        ("ModRev", "min-mod-rev", "max-mod-rev"),
    ] {
        let min = line.int(min_flag);
        let max = line.int(max_flag);
        if max > 0 && min > max {
            return bad_feature(format!("getMin{what}(={min}) > getMax{what}(={max})"));
        }
    }

    let revision = |name| line.uint(name).map(u64::cast_signed);
    Ok(pb::RangeRequest {
        key,
        range_end,
        limit: line.int("limit"),
        revision: revision("rev")?,
        sort_order: sort_order as i32,
        sort_target: sort_target as i32,
        serializable,
        keys_only: line.bool("keys-only"),
        count_only: line.bool("count-only"),
        min_mod_revision: revision("min-mod-rev")?,
        max_mod_revision: revision("max-mod-rev")?,
        min_create_revision: revision("min-create-rev")?,
        max_create_revision: revision("max-create-rev")?,
    })
}

pub(crate) fn is_serializable(line: &CommandLine) -> CommandResult<bool> {
    match line.text("consistency") {
        "l" => Ok(false),
        "s" => Ok(true),
        other => Err(CommandError::new(
            exit::BAD_FEATURE,
            format!("unknown consistency flag {}", go::quote(other.as_bytes())),
        )),
    }
}

fn check_prefix_conflict(line: &CommandLine) -> CommandResult {
    if line.bool("prefix") && line.bool("from-key") {
        return bad_args("`--prefix` and `--from-key` cannot be set at the same time, choose one");
    }
    Ok(())
}

/// Reads the key and the end of the range from the arguments and from `--prefix` or `--from-key`.
fn key_range(line: &CommandLine) -> CommandResult<(Bytes, Bytes)> {
    let prefix = line.bool("prefix");
    let from_key = line.bool("from-key");
    let mut key = go::unescape_bytes(&line.args[0]);
    if prefix || from_key {
        if line.args.len() > 1 {
            return bad_args(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            );
        }
        let end = if key.is_empty() || from_key { vec![0] } else { prefix_end(&key) };
        if key.is_empty() {
            key = vec![0];
        }
        return Ok((key.into(), end.into()));
    }

    let end = line.args.get(1).map(|end| go::unescape_bytes(end)).unwrap_or_default();
    Ok((key.into(), end.into()))
}

pub(crate) async fn put(context: &Context) -> CommandResult {
    let request = put_request(&context.line, true)?;
    let client = context.client().await?;
    let reply = client.call(&method::PUT, &request).await?;
    context.printer.print(&Reply::Put(&reply))
}

/// Parses a put request. If `stdin` is set, a missing value is read from stdin.
pub(crate) fn put_request(line: &CommandLine, stdin: bool) -> CommandResult<pb::PutRequest> {
    let usage = "put command needs 1 argument and input from stdin or 2 arguments";
    let Some(key) = line.args.first() else { return bad_args(usage) };
    let ignore_value = line.bool("ignore-value");
    let ignore_lease = line.bool("ignore-lease");
    if ignore_value && line.args.len() > 1 {
        return bad_args("put command needs only 1 argument when 'ignore-value' is set");
    }
    line.limit_arguments(2)?;

    let lease = go::parse_int_radix(line.text("lease"), 16).map_err(|error| {
        CommandError::new(exit::BAD_ARGS, format!("bad lease ID ({error}), expecting ID in Hex"))
    })?;

    let value = match line.args.get(1) {
        Some(value) => go::unescape_bytes(value),
        None if ignore_value => Vec::new(),
        None => {
            let mut value = Vec::new();
            if stdin {
                std::io::stdin()
                    .read_to_end(&mut value)
                    .map_err(|error| CommandError::new(exit::BAD_ARGS, error))?;
            }
            if value.is_empty() {
                return bad_args(usage);
            }
            value
        }
    };

    Ok(pb::PutRequest {
        key: go::unescape_bytes(key).into(),
        value: value.into(),
        lease,
        prev_kv: line.bool("prev-kv"),
        ignore_value,
        ignore_lease,
    })
}

pub(crate) async fn del(context: &Context) -> CommandResult {
    let request = delete_request(&context.line)?;
    let client = context.client().await?;
    if let [from, to] = &context.line.args[..]
        && !context.line.bool("range")
    {
        eprintln!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to cancel. You can provide `--range` flag to avoid the delay.",
            go::quote(&go::unescape_bytes(from)),
            go::quote(&go::unescape_bytes(to))
        );
        tokio::time::sleep(Duration::from_secs(2)).await;
    }

    let reply = client.call(&method::DELETE, &request).await?;
    context.printer.print(&Reply::Delete(&reply))
}

pub(crate) fn delete_request(line: &CommandLine) -> CommandResult<pb::DeleteRangeRequest> {
    if !(1..=2).contains(&line.args.len()) {
        return bad_args(
            "del command needs one argument as key and an optional argument as range_end",
        );
    }
    check_prefix_conflict(line)?;
    let (key, range_end) = key_range(line)?;
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv: line.bool("prev-kv") })
}

pub(crate) async fn compaction(context: &Context) -> CommandResult {
    let [revision] = &context.line.args[..] else {
        return bad_args("compaction command needs 1 argument");
    };

    let revision = go::parse_int_radix(revision, 10).or_else(failed)?;
    let request = pb::CompactionRequest { revision, physical: context.line.bool("physical") };
    let client = context.client().await?;
    let _: pb::CompactionResponse = client.call(&method::COMPACT, &request).await?;
    println!("compacted revision {revision}");
    Ok(())
}
