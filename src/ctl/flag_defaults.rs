//! The commands of `nornctl` and their flags as data, with etcdctl's names, default values and help
//! texts.

use norn_command::flags::FlagKind::{Bool, Int, List, Text, Time};
use norn_command::flags::{CliSpec, CommandSpec, Flag, flag, with_short};

pub fn grammar(program: &str) -> CliSpec {
    CliSpec {
        program: program.to_owned(),
        about: "Reads, writes and administers etcd and Norn",
        commands: COMMANDS,
        globals: GLOBALS,
        env_prefix: "ETCDCTL_",
        examples: include_str!("examples.txt"),
    }
}

pub(crate) fn spec(name: &str) -> &'static CommandSpec {
    COMMANDS.iter().find(|command| command.name == name).expect("a command of the table below")
}

const fn leaf_command(
    name: &'static str,
    usage: &'static str,
    about: &'static str,
    flags: &'static [Flag],
) -> CommandSpec {
    CommandSpec { name, usage, about, flags, subs: &[] }
}

const fn command_group(
    name: &'static str,
    about: &'static str,
    subs: &'static [CommandSpec],
) -> CommandSpec {
    CommandSpec { name, usage: "", about, flags: &[], subs }
}

/// Lets flags that all commands of a group have precede the command's name.
const fn with_shared_flags(flags: &'static [Flag], group: CommandSpec) -> CommandSpec {
    CommandSpec { flags, ..group }
}

const PREFIX: Flag = flag("prefix", Bool, "false", "the key is a prefix");
const FROM_KEY: Flag =
    flag("from-key", Bool, "false", "all keys from the given one on, in byte order");
const PREV_KV: Flag = flag("prev-kv", Bool, "false", "also return the previous key-value pairs");
const ALL_MEMBERS: Flag =
    flag("cluster", Bool, "false", "use the client URLs of all members as endpoints");
const PEER_URLS: Flag = flag("peer-urls", Text, "", "comma-separated peer URLs of the member");
const CONSISTENCY: Flag = flag("consistency", Text, "l", "Linearizable(l) or Serializable(s)");

const AUTO_COMPACT: Flag = flag("auto-compact", Bool, "false", "compact when the check is done");
const AUTO_DEFRAG: Flag =
    flag("auto-defrag", Bool, "false", "defragment all endpoints when the check is done");

pub static GLOBALS: &[Flag] = &[
    flag("endpoints", List, "127.0.0.1:2379", "gRPC endpoints"),
    flag("dial-timeout", Time, "2s", "timeout for establishing a connection"),
    flag("command-timeout", Time, "5s", "timeout for short commands, excluding the dial"),
    flag("keepalive-time", Time, "2s", "interval of connection keepalives"),
    flag("keepalive-timeout", Time, "6s", "timeout for a keepalive response"),
    flag("max-request-bytes", Int, "0", "maximum request size in bytes (0: 2 MiB)"),
    flag("max-recv-bytes", Int, "0", "maximum response size in bytes (0: 2^31-1)"),
    flag("cert", Text, "", "client certificate file"),
    flag("key", Text, "", "client key file"),
    flag("cacert", Text, "", "CA bundle that server certificates must be signed by"),
    flag("insecure-transport", Bool, "true", "no TLS for endpoints without a scheme"),
    flag(
        "insecure-skip-tls-verify",
        Bool,
        "false",
        "accept any server certificate (for tests only)",
    ),
    flag("insecure-discovery", Bool, "true", "accept insecure SRV records"),
    flag("user", Text, "", "name[:password]; prompts if the password is omitted"),
    flag("password", Text, "", "password, when --user is only a name"),
    flag("auth-jwt-token", Text, "", "JWT token instead of user and password"),
    with_short('d', flag("discovery-srv", Text, "", "domain whose SRV records name the endpoints")),
    flag("discovery-srv-name", Text, "", "service name for SRV discovery"),
    with_short(
        'w',
        flag("write-out", Text, "simple", "output format (fields, json, protobuf, simple, table)"),
    ),
    flag("hex", Bool, "false", "byte strings as hex"),
    flag("debug", Bool, "false", "client-side debug output"),
];

pub static COMMANDS: &[CommandSpec] = &[
    command_group(
        "alarm",
        "Lists and disarms alarms",
        &[
            leaf_command("disarm", "", "Disarms all alarms", &[]),
            leaf_command("list", "", "Lists all alarms", &[]),
        ],
    ),
    command_group(
        "auth",
        "Turns authentication on and off",
        &[
            leaf_command("disable", "", "Disables authentication", &[]),
            leaf_command("enable", "", "Enables authentication", &[]),
            leaf_command("status", "", "Shows whether authentication is on", &[]),
        ],
    ),
    leaf_command(
        "compaction",
        "[options] <revision>",
        "Drops history before a revision",
        &[flag("physical", Bool, "false", "wait until the old revisions are gone from disk")],
    ),
    leaf_command("defrag", "", "Defragments the members at the given endpoints", &[ALL_MEMBERS]),
    leaf_command(
        "del",
        "[options] <key> [range_end]",
        "Removes a key or the keys [key, range_end)",
        &[
            PREFIX,
            FROM_KEY,
            PREV_KV,
            flag("range", Bool, "false", "delete a range without the warning delay"),
        ],
    ),
    command_group(
        "downgrade",
        "Downgrade related commands",
        &[
            leaf_command("cancel", "", "Cancels a downgrade", &[]),
            leaf_command("enable", "<TARGET_VERSION>", "Starts a downgrade", &[]),
            leaf_command(
                "validate",
                "<TARGET_VERSION>",
                "Checks whether a downgrade is possible",
                &[],
            ),
        ],
    ),
    leaf_command(
        "elect",
        "<election-name> [proposal]",
        "Takes part in or observes an election",
        &[with_short('l', flag("listen", Bool, "false", "observe only"))],
    ),
    with_shared_flags(
        &[ALL_MEMBERS],
        command_group(
            "endpoint",
            "Health, status, hash and version of endpoints",
            &[
                leaf_command(
                    "hashkv",
                    "",
                    "Prints the hash of each endpoint's key history",
                    &[ALL_MEMBERS, flag("rev", Int, "0", "revision to hash up to (0: the latest)")],
                ),
                leaf_command("health", "", "Checks that endpoints can commit", &[ALL_MEMBERS]),
                leaf_command("status", "", "Prints the status of endpoints", &[ALL_MEMBERS]),
                leaf_command(
                    "version",
                    "",
                    "Prints whether endpoints run Norn or etcd, and which build",
                    &[ALL_MEMBERS],
                ),
            ],
        ),
    ),
    leaf_command(
        "get",
        "[options] <key> [range_end]",
        "Gets a key or the keys [key, range_end)",
        &[
            CONSISTENCY,
            flag("order", Text, "", "ASCEND or DESCEND"),
            flag("sort-by", Text, "", "CREATE, KEY, MODIFY, VALUE or VERSION"),
            flag("limit", Int, "0", "maximum number of results"),
            PREFIX,
            FROM_KEY,
            flag("rev", Int, "0", "at this revision"),
            flag("keys-only", Bool, "false", "keys without values"),
            flag("count-only", Bool, "false", "only the count"),
            flag("print-value-only", Bool, "false", "values without keys (simple output)"),
            flag("min-create-rev", Int, "0", "lowest create revision"),
            flag("max-create-rev", Int, "0", "highest create revision"),
            flag("min-mod-rev", Int, "0", "lowest modification revision"),
            flag("max-mod-rev", Int, "0", "highest modification revision"),
            flag("stream", Bool, "false", "use the RangeStream RPC"),
        ],
    ),
    leaf_command("help", "[command]", "Help about any command", &[]),
    leaf_command(
        "import",
        "[options] <file, or - for stdin>",
        "Creates the keys that get --write-out=json has printed, unless they exist",
        &[
            flag(
                "detach-expired-leases",
                Bool,
                "false",
                "create a key without its lease if that has expired, instead of skipping it",
            ),
            flag("empty-values", Bool, "false", "accept a file in which all values are empty"),
        ],
    ),
    command_group(
        "lease",
        "Grants, renews, lists and revokes leases",
        &[
            leaf_command("grant", "<ttl>", "Creates a lease", &[]),
            leaf_command(
                "keep-alive",
                "[options] <leaseID>",
                "Keeps a lease alive",
                &[flag("once", Bool, "false", "renew once and exit")],
            ),
            leaf_command("list", "", "Lists all leases", &[]),
            leaf_command("revoke", "<leaseID>", "Revokes a lease", &[]),
            leaf_command(
                "timetolive",
                "<leaseID> [options]",
                "Shows the remaining TTL of a lease",
                &[flag("keys", Bool, "false", "also the keys attached to it")],
            ),
        ],
    ),
    leaf_command(
        "lock",
        "<lockname> [exec-command arg1 arg2 ...]",
        "Acquires a named lock. A command is killed if the lock is lost",
        &[flag("ttl", Int, "10", "timeout for session")],
    ),
    command_group(
        "member",
        "Membership of the cluster",
        &[
            leaf_command(
                "add",
                "<memberName> [options]",
                "Adds a member",
                &[PEER_URLS, flag("learner", Bool, "false", "add it as a learner (non-voting)")],
            ),
            leaf_command("list", "", "Lists all members", &[CONSISTENCY]),
            leaf_command("promote", "<memberID>", "Promotes a learner to a voting member", &[]),
            leaf_command("remove", "<memberID>", "Removes a member", &[]),
            leaf_command(
                "replace",
                "<memberID or name> [options]",
                "Replaces a failed member: removes it, adds a learner, waits for it and promotes it",
                &[
                    flag(
                        "peer-urls",
                        Text,
                        "",
                        "comma-separated peer URLs of the new member, if not those of the old one",
                    ),
                    flag("name", Text, "", "name of the new member, if not that of the old one"),
                    flag("max-learners", Int, "1", "the servers' --max-learners"),
                    flag("wait", Time, "1h", "timeout of each step"),
                ],
            ),
            leaf_command(
                "update",
                "<memberID> [options]",
                "Changes a member's peer URLs",
                &[PEER_URLS],
            ),
        ],
    ),
    leaf_command(
        "move-leader",
        "<transferee-member-id>",
        "Transfers leadership to another member",
        &[],
    ),
    leaf_command("options", "", "Shows the global options", &[]),
    leaf_command(
        "put",
        "[options] <key> <value> (<value> can also be given from stdin)",
        "Stores a key",
        &[
            flag("lease", Text, "0", "lease ID (in hexadecimal) to attach to the key"),
            PREV_KV,
            flag("ignore-value", Bool, "false", "keep the current value"),
            flag("ignore-lease", Bool, "false", "keep the current lease"),
        ],
    ),
    command_group(
        "role",
        "Roles and their permissions",
        &[
            leaf_command("add", "<role name>", "Adds a role", &[]),
            leaf_command("delete", "<role name>", "Deletes a role", &[]),
            leaf_command("get", "<role name>", "Shows a role", &[]),
            leaf_command(
                "grant-permission",
                "[options] <role name> <permission type> <key> [endkey]",
                "Grants a role permission on a key or range",
                &[PREFIX, FROM_KEY],
            ),
            leaf_command("list", "", "Lists all roles", &[]),
            leaf_command(
                "revoke-permission",
                "<role name> <key> [endkey]",
                "Revokes a role's permission on a key or range",
                &[PREFIX, FROM_KEY],
            ),
        ],
    ),
    leaf_command(
        "ls",
        "[prefix]",
        "Lists the keys and directories one level below a prefix",
        &[flag("rev", Int, "0", "revision to list; 0: the current one")],
    ),
    leaf_command(
        "diagnose",
        "",
        "Checks all members of the cluster, and names a remedy for each problem",
        &[
            flag("backup", Text, "", "location of the continuous backup, to look for lost writes"),
            flag("encryption-key-file", Text, "", "file with the key of the continuous backup"),
            flag("html", Text, "", "also write the report to this file, as a page with charts"),
        ],
    ),
    leaf_command(
        "du",
        "[prefix]",
        "Shows the number of keys and their size, by prefix",
        &[
            flag("depth", Int, "1", "number of path segments below the prefix to group by"),
            flag("limit", Int, "20", "number of prefixes to show, largest first"),
        ],
    ),
    leaf_command(
        "init",
        "",
        "Creates a new, empty cluster from members that wait with the state join",
        &[],
    ),
    leaf_command(
        "scrub",
        "",
        "Verifies the files of the members at the given endpoints, and repairs them",
        &[ALL_MEMBERS],
    ),
    command_group(
        "snapshot",
        "Saves snapshots of a member",
        &[leaf_command("save", "<filename>", "Stores a snapshot of the backend in a file", &[])],
    ),
    leaf_command(
        "top",
        "",
        "Shows which clients, users and key prefixes load the members at the given endpoints",
        &[
            ALL_MEMBERS,
            flag("count", Int, "0", "number of samples; 0: until interrupted"),
            flag("depth", Int, "2", "number of path segments in a key prefix"),
            flag("interval", Time, "1s", "duration of a sample, at most 1m"),
            flag("limit", Int, "5", "number of rows in each list"),
            flag("sort", Text, "cost", "order of the rows: cost, requests or bytes"),
        ],
    ),
    leaf_command(
        "txn",
        "[options]",
        "Runs several requests as one transaction",
        &[with_short('i', flag("interactive", Bool, "false", "prompt for each section"))],
    ),
    command_group(
        "user",
        "Users and their roles",
        &[
            leaf_command(
                "add",
                "<user name or user:password> [options]",
                "Adds a user",
                &[
                    flag("interactive", Bool, "true", "prompt for the password on the terminal"),
                    flag("new-user-password", Text, "", "the password"),
                    flag(
                        "no-password",
                        Bool,
                        "false",
                        "a user who authenticates by certificate only",
                    ),
                ],
            ),
            leaf_command("delete", "<user name>", "Deletes a user", &[]),
            leaf_command(
                "get",
                "<user name> [options]",
                "Shows a user",
                &[flag("detail", Bool, "false", "also the permissions of the roles")],
            ),
            leaf_command("grant-role", "<user name> <role name>", "Grants a role to a user", &[]),
            leaf_command("list", "", "Lists all users", &[]),
            leaf_command(
                "passwd",
                "<user name> [options]",
                "Changes a password",
                &[flag("interactive", Bool, "true", "prompt for the password on the terminal")],
            ),
            leaf_command(
                "revoke-role",
                "<user name> <role name>",
                "Revokes a role from a user",
                &[],
            ),
        ],
    ),
    leaf_command(
        "migrate",
        "<old member> <name of the new one> --peer-urls={URLs} [options]",
        "Replaces an etcd member with a Norn member, or the reverse",
        &[
            PEER_URLS,
            flag("yes", Bool, "false", "skip the confirmation prompt"),
            flag("wait", Time, "1h", "timeout of each step"),
            flag(
                "stop-within",
                Time,
                "30s",
                "how long to wait for you to stop the old member, before it is removed while it runs",
            ),
        ],
    ),
    command_group(
        "check",
        "Checks whether a cluster can sustain a load",
        &[
            leaf_command(
                "datascale",
                "[options]",
                "Measures the memory that many keys use, from the server's metrics",
                &[
                    flag(
                        "load",
                        Text,
                        "s",
                        "size of the load: s(mall), m(edium), l(arge), xl(arge)",
                    ),
                    flag("prefix", Text, "/etcdctl-check-datascale/", "prefix of the keys"),
                    AUTO_COMPACT,
                    AUTO_DEFRAG,
                ],
            ),
            leaf_command(
                "perf",
                "[options]",
                "Checks write throughput and latency for 60 seconds",
                &[
                    flag(
                        "load",
                        Text,
                        "s",
                        "size of the load: s(mall), m(edium), l(arge), xl(arge)",
                    ),
                    flag("prefix", Text, "/etcdctl-check-perf/", "prefix of the keys"),
                    AUTO_COMPACT,
                    AUTO_DEFRAG,
                ],
            ),
        ],
    ),
    leaf_command("completion", "bash|fish|powershell|zsh", "Prints a shell completion script", &[]),
    leaf_command(
        "make-mirror",
        "[options] <destination>",
        "Copies keys to another cluster, and then every change to them",
        &[
            flag("prefix", Text, "", "only keys with this prefix"),
            flag("rev", Int, "0", "only changes from this revision on"),
            flag("dest-prefix", Text, "", "prefix of the copies, instead of --prefix"),
            flag("no-dest-prefix", Bool, "false", "the copies have no prefix"),
            flag(
                "max-txn-ops",
                Int,
                "128",
                "maximum number of operations per transaction (0: no limit)",
            ),
            flag("dest-cert", Text, "", "client certificate file for the destination"),
            flag("dest-key", Text, "", "client key file for the destination"),
            flag("dest-cacert", Text, "", "CA bundle for the destination's certificate"),
            flag("dest-insecure-transport", Bool, "true", "no TLS for the destination"),
            flag("dest-user", Text, "", "name[:password] at the destination"),
            flag("dest-password", Text, "", "password at the destination"),
        ],
    ),
    leaf_command("version", "", "Prints the version", &[]),
    leaf_command(
        "watch",
        "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
        "Watches keys",
        &[
            with_short('i', flag("interactive", Bool, "false", "read watch requests from stdin")),
            PREFIX,
            flag("rev", Int, "0", "start at this revision"),
            PREV_KV,
            flag("progress-notify", Bool, "false", "receive periodic progress notifications"),
        ],
    ),
];

#[cfg(test)]
mod tests {
    use norn_command::exit::CommandResult;
    use norn_command::flags::{CommandLine, ParseOutcome};

    use super::*;

    fn split_args(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    fn parse(text: &str, env: &[(&str, &str)]) -> CommandResult<ParseOutcome> {
        let env: Vec<_> = env.iter().map(|(a, b)| ((*a).into(), (*b).into())).collect();
        grammar("etcdctl").parse(&split_args(text), &env)
    }

    fn parse_line(text: &str) -> CommandLine {
        match parse(text, &[]) {
            Ok(ParseOutcome::Run(line)) => line,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn flags_are_accepted_anywhere_and_commands_can_be_abbreviated() {
        let l =
            parse_line("--endpoints a:1,b:2 pu --endpoints=c:3 k v --lease 1f -w json --prev-kv");
        assert_eq!(l.path, ["put"]);
        assert_eq!(l.args, ["k", "v"]);
        assert_eq!(l.list("endpoints"), ["a:1", "b:2", "c:3"]);
        assert_eq!((l.text("lease"), l.text("write-out"), l.bool("prev-kv")), ("1f", "json", true));
        let l = parse_line("watch foo --rev=3 -- echo --prefix x");
        assert_eq!((l.args.len(), l.dash_at, l.bool("prefix")), (4, Some(1), false));
        let l = parse_line("--rev 3 get --prefix=false --user -x -- -k");
        assert_eq!((l.int("rev"), l.bool("prefix"), l.text("user")), (3, false, "-x"));
        assert_eq!(l.args, ["-k"]);
        assert_eq!(parse_line("watch k --").dash_at, Some(1));
        assert_eq!(parse_line("member l -wtable").text("write-out"), "table");
    }

    #[test]
    fn invalid_command_lines_are_rejected() {
        let message = |text: &str| parse(text, &[]).unwrap_err().message;
        assert_eq!(message("nothing"), "unknown command \"nothing\" for \"etcdctl\"");
        assert_eq!(message("member nothing"), "unknown command \"nothing\" for \"etcdctl member\"");
        assert_eq!(message("get a --nope"), "unknown flag: --nope");
        assert_eq!(message("--lease 1 get a"), "unknown flag: --lease");
        assert_eq!(message("get -x a"), "unknown flag: -x");
        assert!(message("get a --limit").contains("a value is required for '--limit"));
        assert_eq!(
            message("get a --rev x"),
            "invalid argument \"x\" for \"--rev\" flag: strconv.ParseInt: parsing \"x\": invalid syntax"
        );
    }

    #[test]
    fn env_var_sets_flag_but_conflicts_with_explicit_flag() {
        let Ok(ParseOutcome::Run(l)) = parse("get a", &[("ETCDCTL_WRITE_OUT", "json")]) else {
            panic!()
        };
        assert_eq!(l.text("write-out"), "json");
        assert!(parse("get a -w simple", &[("ETCDCTL_WRITE_OUT", "json")]).is_err());
    }

    #[test]
    fn parent_commands_print_help() {
        assert!(matches!(parse("member", &[]), Ok(ParseOutcome::Help(_))));
        for line in [
            "member help",
            "member help list",
            "member nothing --help",
            "member nothing -h --debug",
            "help member nothing",
            "help nothing",
        ] {
            assert!(matches!(parse(line, &[]), Ok(ParseOutcome::Help(_))), "{line}");
        }
        assert!(parse("member lst --name help", &[]).is_err());
        assert!(matches!(parse("get --help", &[]), Ok(ParseOutcome::Help(_))));
        assert!(matches!(parse("--endpoints x", &[]), Ok(ParseOutcome::Help(_))));
    }
}
