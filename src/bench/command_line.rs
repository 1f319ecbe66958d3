//! The flags that describe a load, and the checks that come before it.

use std::sync::Arc;

use norn_client::{ClientTlsConnector, Tls};
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_command::flags::FlagKind::{Bool, Int, List, Text, Time};
use norn_command::flags::{CommandLine, CommandSpec, Flag, flag};

use crate::live_store;
use crate::options::{Options, WorkloadKind};
use crate::run::block_on;

pub static GLOBALS: &[Flag] = &[
    flag("endpoints", List, "127.0.0.1:2379", "endpoints; connections are spread over them"),
    flag(
        "cacert",
        Text,
        "",
        "CA bundle that server certificates of https endpoints must be signed by",
    ),
    flag("cert", Text, "", "client certificate"),
    flag("key", Text, "", "key of the client certificate"),
    flag("insecure-skip-tls-verify", Bool, "false", "do not verify server certificates"),
    flag("clients", Int, "100", "calls in flight"),
    flag("conns", Int, "10", "connections"),
    flag("key-bytes", Int, "16", "length of keys"),
    flag("value-bytes", Int, "256", "length of values"),
    flag("keys", Int, "10000", "number of different keys"),
    flag("duration", Time, "10s", "how long to measure"),
    flag("warmup", Time, "2s", "warm-up time before measuring"),
    flag(
        "rate",
        Int,
        "0",
        "calls per second (0: closed loop); latency counts from when a call was due",
    ),
    flag("seed", Int, "1", "seed of keys and values"),
    flag("pid", List, "", "server processes whose cost is reported (repeatable)"),
    flag(
        "disposable",
        Bool,
        "false",
        "run although the store has other keys; the run may fill, overwrite or compact it",
    ),
    flag("json", Bool, "false", "one JSON object instead of a table"),
];

/// A command without arguments or subcommands.
pub const fn spec(name: &'static str, about: &'static str, flags: &'static [Flag]) -> CommandSpec {
    CommandSpec { name, usage: "", about, flags, subs: &[] }
}

fn workload_kind(line: &CommandLine) -> WorkloadKind {
    match line.path[0] {
        "overwrite" => WorkloadKind::Overwrite,
        "list" => WorkloadKind::List,
        "stream" => WorkloadKind::Stream,
        "range" => WorkloadKind::Range,
        "txn" => WorkloadKind::Txn,
        "mixed" => WorkloadKind::Mixed,
        "kube" if line.int("nodes") > 0 => WorkloadKind::Nodes,
        "kube" => WorkloadKind::Kube,
        "grant" => WorkloadKind::Grant,
        "keepalive" => WorkloadKind::KeepAlive,
        "watch" => WorkloadKind::Watch,
        _ => WorkloadKind::Put,
    }
}

fn tls_connector(line: &CommandLine) -> CommandResult<Arc<ClientTlsConnector>> {
    let mut tls = Tls::new().ca_file(line.text("cacert"));
    tls = tls.certificate(line.text("cert"), line.text("key"));
    if line.bool("insecure-skip-tls-verify") {
        tls = tls.insecure_skip_verify();
    }

    Ok(Arc::new(tls.connector().or_else(bad_args)?))
}

fn parse_pids(line: &CommandLine) -> CommandResult<Vec<u32>> {
    // `pidof` separates IDs with spaces.
    let text = non_empty_values(line, "pid").join(" ");
    let pids: Result<Vec<u32>, _> = text.split_whitespace().map(str::parse).collect();

    pids.or_else(|error| bad_args(format!("bad --pid: {error}")))
}

/// The load that the flags describe. A flag that the command lacks counts as zero or false.
pub fn parse_options(line: &CommandLine) -> CommandResult<Options> {
    let count = |name: &str| usize::try_from(line.int(name)).unwrap_or(0);
    let endpoints = line.list("endpoints");
    let is_tls = endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));

    let options = Options {
        kind: workload_kind(line),
        endpoints,
        tls: if is_tls { Some(tls_connector(line)?) } else { None },
        clients: count("clients").max(1),
        conns: count("conns").max(1),
        key_bytes: count("key-bytes"),
        value_bytes: count("value-bytes"),
        keys: count("keys").max(1) as u64,
        limit: line.int("limit"),
        serializable: line.bool("serializable"),
        count_only: line.bool("count-only"),
        keys_only: line.bool("keys-only"),
        duration: line.duration("duration"),
        warmup: line.duration("warmup"),
        rate: count("rate") as u64,
        seed: line.int("seed") as u64,
        pids: parse_pids(line)?,
        nodes: count("nodes") as u64,
        watchers: count("watchers").max(1),
        streams: count("streams").max(1),
        watched_keys: count("watched-keys").max(1) as u64,
        ttl: line.int("ttl"),
    };

    // A new stream has a 64 KiB flow-control window. This load generator cannot wait for window
    // updates, so messages must fit.
    if options.key_bytes + options.value_bytes > 60_000 {
        return bad_args("keys and values may be 60000 bytes at most");
    }
    Ok(options)
}

/// The non-empty elements of a list flag.
pub fn non_empty_values(line: &CommandLine, name: &str) -> Vec<String> {
    line.list(name).into_iter().filter(|element| !element.is_empty()).collect()
}

/// Fails if the store has keys that no benchmark has written, unless `--disposable` is given.
pub fn refuse_live_store(line: &CommandLine, options: &Options) -> CommandResult {
    if line.bool("disposable") {
        return Ok(());
    }

    match block_on(live_store::find_foreign_key(options)).map_err(error_exit)? {
        None => Ok(()),
        Some((endpoint, key)) => failed(format!(
            "{endpoint} has data that is not from nornbench, such as the key {}. A benchmark can fill the quota and compact the \
             history: use an empty cluster, or pass --disposable if this data may be lost",
            norn_go::quote(&key)
        )),
    }
}

pub fn error_exit(problem: impl std::fmt::Display) -> CommandError {
    CommandError::new(exit::ERROR, problem)
}
