//! The commands of `nornbackup` and their flags, as data.

use norn_command::flags::FlagKind::{Bool, Int, Repeated, Text};
use norn_command::flags::{CliSpec, CommandSpec, Flag, flag, with_short};

pub(crate) fn cli_spec(program: &str) -> CliSpec {
    // The connection flags of `nornctl` precede its output flags.
    let mut globals = norn_ctl::flag_defaults::GLOBALS.split(|flag| flag.name == "write-out");
    CliSpec {
        program: program.to_owned(),
        about: "Backs up etcd and Norn continuously. TARGET is a directory, or s3://BUCKET/PREFIX",
        commands: COMMANDS,
        globals: globals.next().unwrap_or_default(),
        env_prefix: "ETCDCTL_",
        examples: include_str!("examples.txt"),
    }
}

const fn command(name: &'static str, about: &'static str, flags: &'static [Flag]) -> CommandSpec {
    CommandSpec { name, usage: "TARGET", about, flags, subs: &[] }
}

const fn utility(name: &'static str, usage: &'static str, about: &'static str) -> CommandSpec {
    CommandSpec { name, usage, about, flags: &[], subs: &[] }
}

const KEY_FILE: Flag =
    flag("encryption-key-file", Text, "", "file with the backup's key: `openssl rand -hex 32`");
const TIMELINE: Flag = flag("timeline", Int, "0", "timeline, if the backup has several");
const WRITE_OUT: Flag = with_short('w', flag("write-out", Text, "simple", "simple or json"));
const POINT: &str = "revision, `latest`, RFC 3339, local `2026-12-25 14:05`, or `10m ago`";

const PREFIX: Flag =
    flag("prefix", Repeated, "", "select the keys with this prefix; '' for all. Repeatable");
const EXACT_KEY: Flag = flag("exact-key", Repeated, "", "select this key. Repeatable");
const NAMESPACE: Flag = flag(
    "namespace",
    Repeated,
    "",
    "select a Kubernetes namespace, with all its objects. Repeatable",
);

static COMMANDS: &[CommandSpec] = &[
    command(
        "follow",
        "Saves a snapshot of a cluster, and then all its changes",
        &[
            KEY_FILE,
            flag("retention", Text, "7d", "how far back a restore must be possible"),
            flag("interval", Text, "1s", "time between two uploads of changes"),
            flag("snapshot-interval", Text, "24h", "maximum time between two snapshots"),
            flag("hash-interval", Text, "1h", "time between two recordings of HashKV"),
            flag(
                "new-snapshot",
                Bool,
                "false",
                "begin with a snapshot, as after a failed `verify`",
            ),
            flag("listen-metrics", Text, "", "HOST:PORT that serves /metrics and /readyz"),
        ],
    ),
    command(
        "status",
        "Checks that the latest revision can be restored now, and is recent",
        &[
            KEY_FILE,
            TIMELINE,
            flag("max-age", Text, "3m", "age at which the backup counts as stalled"),
            WRITE_OUT,
        ],
    ),
    command("list", "Shows the restorable ranges", &[KEY_FILE, WRITE_OUT]),
    command(
        "restore",
        "Builds the snapshot of a time or revision, without a cluster",
        &[
            KEY_FILE,
            TIMELINE,
            flag("to", Text, "", POINT),
            with_short('o', flag("output", Text, "", "snapshot file to create")),
            flag(
                "old-users",
                Bool,
                "false",
                "go back with users and roles too, undoing revocations",
            ),
            flag("compact-revision", Int, "0", "compact here, instead of where the cluster did"),
            WRITE_OUT,
        ],
    ),
    command("verify", "Checks every checksum and every recorded HashKV", &[KEY_FILE]),
    command(
        "diff",
        "Shows the keys that differ between two points",
        &[
            KEY_FILE,
            TIMELINE,
            flag("from", Text, "", POINT),
            flag("to", Text, "latest", POINT),
            PREFIX,
            EXACT_KEY,
            NAMESPACE,
            flag("values", Bool, "false", "also show the values"),
        ],
    ),
    command(
        "undo",
        "Puts the selected keys back, in the running cluster",
        &[
            KEY_FILE,
            TIMELINE,
            flag("to", Text, "", POINT),
            PREFIX,
            EXACT_KEY,
            NAMESPACE,
            flag("detach-expired-leases", Bool, "false", "put keys back whose lease has expired"),
            flag(
                "other-cluster",
                Bool,
                "false",
                "allow a cluster that is not proven to be the backup's",
            ),
            flag("resume", Int, "0", "continue the plan that was made at this revision"),
            flag("dry-run", Bool, "false", "show the whole plan, and change nothing"),
            with_short('y', flag("yes", Bool, "false", "do not ask for confirmation")),
        ],
    ),
    utility("completion", "bash|fish|powershell|zsh", "Prints a shell completion script"),
    utility("help", "[COMMAND]", "Shows the help of a command"),
    utility("options", "", "Shows the flags for connecting to a cluster"),
    utility("version", "", "Prints the version"),
];
