//! The commands and their flags.

use norn_command::flags::FlagKind::{Bool, Int, List, Text, Time};
use norn_command::flags::{CliSpec, CommandSpec, Flag, flag};
use norn_load::command_line::{GLOBALS, spec};

pub(crate) fn grammar() -> CliSpec {
    CliSpec {
        program: "norn-measure".into(),
        about: "Compares Norn with etcd",
        commands: COMMANDS,
        globals: GLOBALS,
        env_prefix: "NORN_MEASURE_",
        examples: "",
    }
}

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
    spec("read-all", "Reads all keys once, as kube-apiserver does at its start", &[]),
    spec("snapshot", "Fetches the whole database once", &[]),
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
