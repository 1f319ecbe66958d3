//! The commands of `nornutl` and their flags as data, in etcdutl's names.

use norn_command::flags::Kind::{Bool, Int, Text, Time};
use norn_command::flags::{Flag, Grammar, Spec, flag, short};

pub fn grammar(program: &str) -> Grammar {
    Grammar {
        program: program.to_owned(),
        commands: COMMANDS,
        globals: GLOBALS,
        env_prefix: "ETCDUTL_",
        groups: &[COMMAND],
    }
}

const COMMAND: &str = "Available Commands:";

pub static GLOBALS: &[Flag] = &[
    flag("timeout", Time, "10s", "how long to wait for a lock on the data; 0s: for ever"),
    short(
        'w',
        flag("write-out", Text, "simple", "form of the output (fields, json, simple, table)"),
    ),
];

const fn command(
    name: &'static str,
    usage: &'static str,
    about: &'static str,
    flags: &'static [Flag],
) -> Spec {
    Spec { name, usage, about, group: COMMAND, flags, subs: &[] }
}

const DATA_DIR: Flag = flag("data-dir", Text, "", "the data directory");

pub static COMMANDS: &[Spec] = &[
    command(
        "completion",
        "bash|fish|powershell|zsh",
        "Prints what makes a shell complete commands and flags",
        &[],
    ),
    command("defrag", "", "Makes the files of a data directory as small as its data", &[DATA_DIR]),
    command(
        "export",
        "--data-dir {of Norn} --to {output dir}",
        "Writes a data directory of Norn as one that etcd can start on",
        &[
            DATA_DIR,
            flag("to", Text, "", "the new data directory"),
            flag("wal-dir", Text, "", "where its write-ahead log goes, if not below --to"),
        ],
    ),
    command(
        "hashkv",
        "<file or data directory>",
        "Prints the hash of the key space",
        &[flag("rev", Int, "0", "up to this revision; 0: all of them")],
    ),
    command(
        "migrate",
        "",
        "Makes data of etcd readable by another version of etcd",
        &[
            DATA_DIR,
            flag("target-version", Text, "", "the version, as X.Y, from 3.5 on"),
            flag("force", Bool, "false", "also if the log holds what that version cannot read"),
        ],
    ),
    command(
        "recover",
        "<data directory or snapshot>...",
        "After a quorum is lost: makes a new cluster of what loses least",
        &[
            flag("yes", Bool, "false", "do it without asking"),
            flag(
                "data-dir",
                Text,
                "",
                "where the new member goes, if not into the place of the old one",
            ),
            flag("wal-dir", Text, "", "where its write-ahead log goes, if not below --data-dir"),
            flag("name", Text, "", "name of the new member; empty: that of the old one"),
            flag(
                "initial-advertise-peer-urls",
                Text,
                "",
                "its peer URLs; empty: those of the old one",
            ),
            flag(
                "initial-cluster-token",
                Text,
                "",
                "the new cluster's token; empty: one made from the time",
            ),
            flag(
                "bump-revision",
                Int,
                "-1",
                "by how much revisions go up; -1: by a billion if writes may be lost, else not at all",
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
    Spec {
        name: "snapshot",
        usage: "",
        about: "Examines and restores snapshots",
        group: COMMAND,
        flags: &[],
        subs: &[
            command(
                "restore",
                "<file or data directory> --data-dir {output dir} [options]",
                "Makes the data directory of a member of a new cluster",
                &[
                    DATA_DIR,
                    flag(
                        "wal-dir",
                        Text,
                        "",
                        "where the write-ahead log goes, if not below --data-dir",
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
                        "accepted, and without effect: nothing is mapped",
                    ),
                    flag("bump-revision", Int, "0", "by how much revisions go up"),
                    flag(
                        "mark-compacted",
                        Bool,
                        "false",
                        "forget all revisions but the newest; required with --bump-revision",
                    ),
                ],
            ),
            command("status", "<file or data directory>", "Prints what a snapshot holds", &[]),
        ],
    },
    command("version", "", "Prints the version", &[]),
];
