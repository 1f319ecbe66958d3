//! The commands and flags of `nornutl`, as data. The names are etcdutl's.

use norn_command::flags::FlagKind::{Bool, Int, Text, Time};
use norn_command::flags::{CliSpec, CommandSpec, Flag, flag, with_short};

pub fn cli_spec(program: &str) -> CliSpec {
    CliSpec {
        program: program.to_owned(),
        about: "Restores, examines and repairs data of etcd and Norn",
        commands: COMMANDS,
        globals: GLOBALS,
        env_prefix: "ETCDUTL_",
        examples: include_str!("examples.txt"),
    }
}

pub(crate) static GLOBALS: &[Flag] = &[
    flag(
        "timeout",
        Time,
        "10s",
        "how long to wait for the lock on the data (0s waits indefinitely)",
    ),
    with_short(
        'w',
        flag("write-out", Text, "simple", "output format (fields, json, simple, table)"),
    ),
];

const fn command(
    name: &'static str,
    usage: &'static str,
    about: &'static str,
    flags: &'static [Flag],
) -> CommandSpec {
    CommandSpec { name, usage, about, flags, subs: &[] }
}

const DATA_DIR: Flag = flag("data-dir", Text, "", "the data directory");

pub(crate) static COMMANDS: &[CommandSpec] = &[
    command("completion", "bash|fish|powershell|zsh", "Prints a shell completion script", &[]),
    command("defrag", "", "Reclaims unused space in a data directory", &[DATA_DIR]),
    command(
        "export",
        "--data-dir {of Norn} --to {output dir}",
        "Converts a Norn data directory into one that etcd can start on",
        &[
            DATA_DIR,
            flag("source-wal-dir", Text, "", "the member's --wal-dir, if it has one"),
            flag("to", Text, "", "the new data directory"),
            flag("wal-dir", Text, "", "directory for its write-ahead log, if not under --to"),
            flag(
                "target-version",
                Text,
                "",
                "etcd version as X.Y (default: the one that the cluster was migrated from)",
            ),
        ],
    ),
    command(
        "hashkv",
        "<file or data directory>",
        "Prints the hash of the key space",
        &[flag("rev", Int, "0", "hash up to this revision (0 means the latest)")],
    ),
    command("help", "[command]", "Help about any command", &[]),
    command(
        "migrate",
        "",
        "Migrates an etcd data directory to another etcd version",
        &[
            DATA_DIR,
            flag("target-version", Text, "", "target version as X.Y (3.5 or later)"),
            flag(
                "force",
                Bool,
                "false",
                "migrate even if the log has entries that the target version cannot read",
            ),
        ],
    ),
    command("options", "", "Shows the global options", &[]),
    command(
        "recover",
        "<data directory, snapshot or continuous backup>...",
        "Creates a new cluster from the copy that has all writes",
        &[
            flag("yes", Bool, "false", "skip the confirmation prompt"),
            flag(
                "use",
                Text,
                "",
                "the copy to recover from (default: the one that contains all others)",
            ),
            flag("to", Text, "", "go back to this time or revision of the continuous backup"),
            flag(
                "old-users",
                Bool,
                "false",
                "go back with users and roles too, undoing revocations",
            ),
            flag("timeline", Int, "0", "timeline of the continuous backup, if it has several"),
            flag("encryption-key-file", Text, "", "file with the key of the continuous backup"),
            flag(
                "rehearsal",
                Bool,
                "false",
                "create a separate, private cluster, which never stops the real one",
            ),
            flag(
                "separate",
                Bool,
                "false",
                "create a cluster that runs beside the real one, such as for staging",
            ),
            flag(
                "data-dir",
                Text,
                "",
                "data directory of the new member (default: replace the old member)",
            ),
            flag("wal-dir", Text, "", "directory for its write-ahead log, if not under --data-dir"),
            flag("name", Text, "", "name of the new member (default: the old member's)"),
            flag(
                "initial-advertise-peer-urls",
                Text,
                "",
                "peer URLs of the new member (default: the old member's)",
            ),
            flag(
                "initial-cluster",
                Text,
                "",
                "all members, if each is recovered from the same copy (default: only this one)",
            ),
            flag(
                "initial-cluster-token",
                Text,
                "",
                "token of the new cluster (default: derived from the current time)",
            ),
            flag(
                "bump-revision",
                Int,
                "-1",
                "amount to add to the revision (-1 raises it above every earlier one, by the clock)",
            ),
        ],
    ),
    command(
        "salvage",
        "<data directory> --output {new snapshot file}",
        "Saves all readable data of a damaged data directory as a snapshot, and lists what is lost",
        &[
            flag("output", Text, "", "the snapshot file to write; it must not exist"),
            flag("wal-dir", Text, "", "the member's write-ahead log, if not in the data directory"),
            flag(
                "accept-auth-loss",
                Bool,
                "false",
                "if users and roles are lost, write a snapshot with authentication off",
            ),
        ],
    ),
    CommandSpec {
        name: "snapshot",
        usage: "",
        about: "Inspects and restores snapshots",
        flags: &[],
        subs: &[
            command(
                "restore",
                "<file or data directory> --data-dir {output dir} [options]",
                "Creates the data directory of a member of a new cluster",
                &[
                    DATA_DIR,
                    flag(
                        "wal-dir",
                        Text,
                        "",
                        "directory for the write-ahead log, if not under --data-dir",
                    ),
                    flag("name", Text, "default", "name of the member"),
                    flag(
                        "initial-cluster",
                        Text,
                        "default=http://localhost:2380",
                        "names and peer URLs of all members of the new cluster",
                    ),
                    flag("initial-cluster-token", Text, "etcd-cluster", "the cluster's token"),
                    flag(
                        "initial-advertise-peer-urls",
                        Text,
                        "http://localhost:2380",
                        "peer URLs of this member",
                    ),
                    flag(
                        "skip-hash-check",
                        Bool,
                        "false",
                        "accept a database without a valid checksum, and salvage a damaged data directory",
                    ),
                    flag(
                        "initial-memory-map-size",
                        Int,
                        "10737418240",
                        "accepted for compatibility; has no effect",
                    ),
                    flag("bump-revision", Int, "0", "amount to add to the revision"),
                    flag(
                        "mark-compacted",
                        Bool,
                        "false",
                        "mark all revisions but the latest as compacted; required with --bump-revision",
                    ),
                ],
            ),
            command(
                "status",
                "<file or data directory>",
                "Prints a snapshot's hash, revision, key count and size",
                &[],
            ),
        ],
    },
    command("version", "", "Prints the version", &[]),
];
