//! `du`: the number of keys and bytes by prefix. It uses only Range, so it works against etcd.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use norn_client::{Code, method};
use norn_command::exit::{CommandResult, bad_args, failed};
use norn_command::table;
use norn_go as go;
use norn_proto::etcdserverpb as pb;

use super::hierarchy::{Entry, prefix_range};
use crate::connect::{CallFailure, Client, Config};
use crate::context::Context;
use crate::print::Format;

/// The size that a page aims at. Its number of keys starts small, because values may be large.
const PAGE_BYTES: u64 = 4 << 20;
/// Range has no limit in bytes, and values may be much larger than those before them. A page beyond
/// this size is canceled, and read again from a single key.
const PAGE_BYTES_MAX: usize = 16 << 20;
const PAGE_KEYS_FIRST: u64 = 16;
/// kube-apiserver reads pages of this many keys too.
const PAGE_KEYS_MAX: u64 = 10_000;

/// The keys under one prefix. The order is by size, then by name.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Usage {
    bytes: u64,
    prefix: Reverse<Vec<u8>>,
    keys: u64,
}

/// Sums up keys that arrive in order. It keeps only the largest groups, so its memory is bounded.
struct Summary {
    prefix_len: usize,
    depth: usize,
    limit: usize,
    current: Option<Usage>,
    largest: BinaryHeap<Reverse<Usage>>,
    total: Usage,
}

impl Summary {
    fn add(&mut self, key: &[u8], bytes: u64) {
        let group = Entry::of(key, self.prefix_len, self.depth).name;
        if self.current.as_ref().is_some_and(|current| current.prefix.0 != group) {
            self.finish_group();
        }
        let new = || Usage { prefix: Reverse(group.to_vec()), ..Usage::default() };
        for usage in [self.current.get_or_insert_with(new), &mut self.total] {
            usage.keys += 1;
            usage.bytes += bytes;
        }
    }

    fn finish_group(&mut self) {
        if let Some(group) = self.current.take() {
            self.largest.push(Reverse(group));
        }
        if self.largest.len() > self.limit {
            self.largest.pop();
        }
    }

    /// The largest groups in descending order, and the total of all.
    fn finish(mut self) -> (Vec<Usage>, Usage) {
        self.finish_group();
        (self.largest.into_sorted_vec().into_iter().map(|group| group.0).collect(), self.total)
    }
}

pub(super) async fn du(context: &Context) -> CommandResult {
    let prefix = match &context.line.args[..] {
        [] => Vec::new(),
        [prefix] => go::unescape_bytes(prefix),
        _ => return bad_args("du takes at most one argument, a prefix"),
    };
    let positive = |name| usize::try_from(context.line.int(name)).ok().filter(|value| *value > 0);
    let (Some(depth), Some(limit)) = (positive("depth"), positive("limit")) else {
        return bad_args("--depth and --limit must be at least 1");
    };
    if !matches!(context.printer.format, Format::Simple | Format::Table | Format::Json) {
        return bad_args("du supports --write-out=simple, table and json");
    }

    let mut summary = Summary {
        prefix_len: prefix.len(),
        depth,
        limit,
        current: None,
        largest: BinaryHeap::new(),
        total: Usage::default(),
    };
    scan(context, &prefix, &mut summary).await?;
    let (groups, total) = summary.finish();
    print!("{}", render(context.printer.format, &groups, &total));
    Ok(())
}

/// Each page reads the newest revision, so that a compaction cannot fail a long scan.
async fn scan(context: &Context, prefix: &[u8], summary: &mut Summary) -> CommandResult {
    let receive_bytes_max = context.config.receive_bytes_max.min(PAGE_BYTES_MAX);
    let mut client = Client::new(&Config { receive_bytes_max, ..context.config.clone() }).await?;
    let pb::RangeRequest { mut key, range_end, .. } = prefix_range(prefix);
    let mut limit = PAGE_KEYS_FIRST;

    loop {
        let request = pb::RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit: limit.cast_signed(),
            ..Default::default()
        };
        // The library's own call logs no warning for a page that is too large.
        let page = match norn_client::Client::call(&client, &method::RANGE, &request)
            .await
            .map_err(CallFailure::from)
        {
            Ok(page) => page,
            Err(failure) if failure.0.code != Code::ResourceExhausted => {
                return failed(failure.with_cause());
            }
            Err(_) if limit > 1 => {
                limit = 1;
                continue;
            }
            // A single value is larger than a page.
            Err(_) if client.config().receive_bytes_max < context.config.receive_bytes_max => {
                client = context.client().await?;
                continue;
            }
            Err(failure) => return Err(failure.into()),
        };

        let before = summary.total.bytes;
        for kv in &page.kvs {
            summary.add(&kv.key, (kv.key.len() + kv.value.len()) as u64);
        }

        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        key = [&last.key[..], &[0]].concat().into();
        let fitting = limit * PAGE_BYTES / (summary.total.bytes - before).max(1);
        limit = fitting.clamp(1, PAGE_KEYS_MAX.min(4 * limit));
    }
}

fn render(format: Format, groups: &[Usage], total: &Usage) -> String {
    if format == Format::Json {
        use base64::Engine as _;
        let group = |usage: &Usage| {
            // Base64, like all keys in JSON output.
            let prefix = base64::prelude::BASE64_STANDARD.encode(&usage.prefix.0);
            serde_json::json!({ "prefix": prefix, "keys": usage.keys, "bytes": usage.bytes })
        };
        let prefixes: Vec<_> = groups.iter().map(group).collect();
        return format!(
            "{}\n",
            serde_json::json!({ "keys": total.keys, "bytes": total.bytes, "prefixes": prefixes })
        );
    }

    let row =
        |usage: &Usage, name| vec![go::format_size(usage.bytes), usage.keys.to_string(), name];
    let rows = groups.iter().map(|usage| row(usage, go::quote(&usage.prefix.0)));
    let rows: Vec<Vec<String>> = rows.chain([row(total, "total".to_owned())]).collect();
    match format {
        Format::Table => table::render(&["size", "keys", "prefix"], &rows),
        _ => rows
            .iter()
            .map(|row| format!("{:>8} {:>9} keys  {}\n", row[0], row[1], row[2]))
            .collect(),
    }
}
