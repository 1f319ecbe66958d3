//! The commands and their flags.

use norn_command::flags::FlagKind::{Bool, Int, List, Text, Time};
use norn_command::flags::{CliSpec, CommandSpec, Flag, flag};

pub(crate) fn grammar() -> CliSpec {
    CliSpec {
        program: "nornbench".into(),
        about: "Measures etcd and Norn",
        commands: COMMANDS,
        globals: GLOBALS,
        env_prefix: "NORNBENCH_",
        examples: "",
    }
}

const fn spec(name: &'static str, about: &'static str, flags: &'static [Flag]) -> CommandSpec {
    CommandSpec { name, usage: "", about, flags, subs: &[] }
}

static GLOBALS: &[Flag] = &[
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

const SERIALIZABLE: Flag =
    flag("serializable", Bool, "false", "read from the member's local state");
const LIMIT: Flag = flag("limit", Int, "1000", "keys per range");
const COUNT_ONLY: Flag = flag("count-only", Bool, "false", "only the number of keys");
const KEYS_ONLY: Flag = flag("keys-only", Bool, "false", "keys without values");
const NORN: Flag = flag("norn", Text, "", "path of nornd");
const ETCD: Flag = flag("etcd", List, "", "path of etcd, or of several");
const REPORT: Flag = flag(
    "report",
    Text,
    "",
    "directory for the report, its charts and its JSON (default: print the report)",
);

static COMMANDS: &[CommandSpec] = &[
    spec(
        "large-store",
        "Starts each server and measures whether costs follow the work or the size of the store",
        &[
            NORN,
            ETCD,
            REPORT,
            flag(
                "only",
                List,
                "",
                "only scenarios whose name contains one of these, such as \"page\"",
            ),
            flag("shrink", Int, "1", "divide the sizes, 8 GB and ten million keys, by this"),
        ],
    ),
    spec(
        "availability",
        "Starts each server and measures the effects of failed leaders and of heavy clients",
        &[
            NORN,
            ETCD,
            REPORT,
            flag(
                "only",
                List,
                "",
                "only scenarios whose name contains one of these, such as \"flood\"",
            ),
            flag("rounds", Int, "9", "times that the leader is killed"),
            flag("shrink", Int, "1", "divide the numbers of requests, watchers and keys by this"),
            flag("memory-cap-mb", Int, "3000", "kill a server whose resident memory exceeds this"),
        ],
    ),
    spec(
        "beside",
        "Starts each server and measures put latency during long operations",
        &[
            NORN,
            ETCD,
            REPORT,
            flag("nodes", Int, "1", "members of the cluster; the long operations go to its leader"),
            flag("rounds", Int, "5", "rounds per measurement"),
            flag(
                "only",
                List,
                "",
                "only operations whose name contains one of these, such as \"list\"",
            ),
        ],
    ),
    spec(
        "chart",
        "Prints an SVG of the ratios in the JSON results of a comparison",
        &[
            flag("results", Text, "", "path of the results"),
            flag("title", Text, "First server relative to Norn", "text above the bars"),
            flag("caption", Text, "", "text below the axis"),
        ],
    ),
    spec(
        "compare",
        "Benchmarks each server and prints a table of ratios",
        &[
            NORN,
            ETCD,
            REPORT,
            flag("rounds", Int, "2", "rounds per server"),
            flag("nodes", Int, "1", "3: also rows for a cluster of three"),
            flag("skip-small-store", Bool, "false", "skip the rows for one member with 10000 keys"),
            flag("big-keys", Int, "1000000", "keys for memory and restart (0: skip)"),
            flag(
                "benchmark",
                Text,
                "",
                "path of etcd's benchmark program: also rows for large values and mTLS",
            ),
        ],
    ),
    spec("defrag", "Defragments while one client writes, and reports the write latency", &[]),
    spec(
        "expire",
        "Lets many leases, with one key each, expire together",
        &[
            flag("leases", Int, "10000", "number of leases"),
            flag("ttl", Int, "10", "TTL in seconds; all must be granted within it"),
        ],
    ),
    spec("fill", "Writes all keys once, in large transactions", &[]),
    spec("grant", "Grants leases", &[flag("ttl", Int, "3600", "TTL in seconds")]),
    spec("keepalive", "Renews leases on one stream per client", &[]),
    spec(
        "kube",
        "Sends kube-apiserver's requests, with its watches and compactions",
        &[flag(
            "nodes",
            Int,
            "0",
            "simulate this many nodes at their real request rate (0: closed loop)",
        )],
    ),
    spec("list", "Reads ranges of many keys", &[SERIALIZABLE, LIMIT, COUNT_ONLY, KEYS_ONLY]),
    spec("mixed", "Three reads of a key to one put", &[SERIALIZABLE]),
    spec("overwrite", "Writes one key repeatedly", &[]),
    spec("put", "Writes random keys", &[]),
    spec("range", "Reads random keys, one by one", &[SERIALIZABLE]),
    spec("read-all", "Reads all keys once, as kube-apiserver does at its start", &[]),
    spec("snapshot", "Fetches the whole database once", &[]),
    spec("stream", "Reads ranges of many keys in chunks (RangeStream)", &[LIMIT]),
    spec(
        "strain",
        "Starts each server and measures latency at half its peak throughput, and overload at twice it",
        &[
            NORN,
            ETCD,
            REPORT,
            flag("overload", Time, "60s", "duration of the overload"),
            flag("same-load", Bool, "false", "also give every server the load of the first etcd"),
        ],
    ),
    spec("txn", "One comparison and one put", &[]),
    spec(
        "watch",
        "Keys watched many times; counts events",
        &[
            flag("watchers", Int, "1000", "watches"),
            flag("streams", Int, "10", "streams they are spread over"),
            flag("watched-keys", Int, "1", "keys they are spread over"),
        ],
    ),
    spec(
        "wide",
        "Starts each server and measures every feature and tool at two sizes, worst first",
        &[
            NORN,
            ETCD,
            REPORT,
            flag("rounds", Int, "3", "rounds, of which the medians are shown"),
            flag("only", List, "", "only rows whose name contains one of these, such as \"ctl:\""),
            flag("shrink", Int, "1", "divide all sizes by this"),
        ],
    ),
];
