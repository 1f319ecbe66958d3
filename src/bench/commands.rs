//! The commands and their flags.

use norn_command::flags::FlagKind::{Bool, Int};
use norn_command::flags::{CliSpec, CommandSpec, Flag, flag};

use crate::command_line::{GLOBALS, spec};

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

const SERIALIZABLE: Flag =
    flag("serializable", Bool, "false", "read from the member's local state");
const LIMIT: Flag = flag("limit", Int, "1000", "keys per range");
const COUNT_ONLY: Flag = flag("count-only", Bool, "false", "only the number of keys");
const KEYS_ONLY: Flag = flag("keys-only", Bool, "false", "keys without values");
static COMMANDS: &[CommandSpec] = &[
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
    spec("stream", "Reads ranges of many keys in chunks (RangeStream)", &[LIMIT]),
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
];
