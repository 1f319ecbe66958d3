//! Flags of etcd 3.5 and 3.6 that etcd 3.7 has removed, and that are accepted with a warning, so
//! that a migration needs no new command line.

use super::{Flag, FlagKind, FlagValues, find, parse_feature_gates};

/// Flags whose successor is the same name without `experimental-`.
const GRADUATED: &[&str] = &[
    "experimental-bootstrap-defrag-threshold-megabytes",
    "experimental-compact-hash-check-time",
    "experimental-compaction-batch-limit",
    "experimental-compaction-sleep-interval",
    "experimental-corrupt-check-time",
    "experimental-distributed-tracing-address",
    "experimental-distributed-tracing-instance-id",
    "experimental-distributed-tracing-sampling-rate",
    "experimental-distributed-tracing-service-name",
    "experimental-downgrade-check-time",
    "experimental-enable-distributed-tracing",
    "experimental-memory-mlock",
    "experimental-peer-skip-client-san-verification",
    "experimental-snapshot-catchup-entries",
    "experimental-warning-apply-duration",
    "experimental-warning-unary-request-duration",
    "experimental-watch-progress-notify-interval",
];

/// Flags that became feature gates.
const GATED: &[(&str, &str)] = &[
    ("experimental-compact-hash-check-enabled", "CompactHashCheck"),
    ("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    ("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    ("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    ("experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    ("experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
];

/// Flags of the v2 API, each with the value that turns its feature off. `None`: the flag only tunes
/// such a feature, so any value is harmless.
const V2_FLAGS: &[(&str, FlagKind, Option<&str>)] = &[
    ("discovery", FlagKind::Text, Some("")),
    ("discovery-proxy", FlagKind::Text, None),
    ("enable-v2", FlagKind::Bool, Some("false")),
    ("experimental-enable-v2v3", FlagKind::Text, Some("")),
    ("proxy", FlagKind::Text, Some("off")),
    ("proxy-dial-timeout", FlagKind::Text, None),
    ("proxy-failure-wait", FlagKind::Text, None),
    ("proxy-read-timeout", FlagKind::Text, None),
    ("proxy-refresh-interval", FlagKind::Text, None),
    ("proxy-write-timeout", FlagKind::Text, None),
];

#[derive(Clone, Copy, Debug)]
pub(in crate::config) struct DeprecatedFlag {
    /// The old name, and the form of its value.
    pub(in crate::config) flag: Flag,
    successor: Successor,
}

#[derive(Clone, Copy, Debug)]
enum Successor {
    Flag(&'static Flag),
    Gate(&'static str),
    /// The feature is gone. See [`V2_FLAGS`].
    Removed {
        off: Option<&'static str>,
    },
}

impl DeprecatedFlag {
    /// The accepted names that start with `experimental-`.
    pub(super) fn experimental_names() -> impl Iterator<Item = &'static str> + Clone {
        GRADUATED.iter().copied().chain(GATED.iter().map(|(old, _)| *old))
    }

    pub(in crate::config) fn find(name: &str) -> Option<DeprecatedFlag> {
        let new = |name, kind, successor| {
            Some(DeprecatedFlag { flag: Flag { name, kind, default: "", help: "" }, successor })
        };

        if let Some(old) = GRADUATED.iter().find(|old| **old == name) {
            let flag = find(old.strip_prefix("experimental-")?)?;
            return new(old, flag.kind, Successor::Flag(flag));
        }
        if let Some((old, gate)) = GATED.iter().find(|(old, _)| *old == name) {
            return new(old, FlagKind::Bool, Successor::Gate(gate));
        }
        let (old, kind, off) = V2_FLAGS.iter().find(|(old, ..)| *old == name)?;
        new(old, *kind, Successor::Removed { off: *off })
    }

    /// Like [`find`](Self::find), for a variable or a configuration file. There, as in etcd 3.7,
    /// the settings of the v2 API are unknown and therefore ignored.
    pub(in crate::config) fn find_with_successor(name: &str) -> Option<DeprecatedFlag> {
        // etcd spells this key differently from its flag.
        let name = name.replace("snapshot-catch-up-entries", "snapshot-catchup-entries");
        DeprecatedFlag::find(&name).filter(|found| found.replacement("").is_some())
    }

    /// Whether the value asks for a feature that does not exist any more.
    pub(in crate::config) fn is_unsupported(&self, value: &str) -> bool {
        match (self.successor, self.flag.kind) {
            (Successor::Removed { .. }, FlagKind::Bool) => {
                norn_go::parse_boolean(value) != Ok(false)
            }
            (Successor::Removed { off }, _) => off.is_some_and(|off| off != value),
            (Successor::Flag(_) | Successor::Gate(_), _) => false,
        }
    }

    /// What to write instead. `is_on` is the value for a feature gate.
    pub(in crate::config) fn replacement(&self, is_on: &str) -> Option<String> {
        match self.successor {
            Successor::Flag(flag) => Some(format!("--{}", flag.name)),
            Successor::Gate(gate) => Some(format!("--feature-gates={gate}={is_on}")),
            Successor::Removed { .. } => None,
        }
    }

    /// Passes the value on to the successor, unless that is set too. Returns the warning to log.
    pub(in crate::config) fn apply(&self, values: &mut FlagValues, value: &str) -> String {
        let is_on = norn_go::parse_boolean(value).unwrap_or(false).to_string();
        let name = self.flag.name;
        let Some(replacement) = self.replacement(&is_on) else {
            return format!("--{name} is deprecated and has no effect: the v2 API is gone");
        };

        let setting = match self.successor {
            Successor::Flag(flag) if !values.is_set(flag.name) => Some((flag, value.to_owned())),
            Successor::Gate(gate) => {
                let gates = parse_feature_gates(values.text("feature-gates")).unwrap_or_default();
                let flag = find("feature-gates").filter(|_| !gates.contains_key(gate));
                flag.map(|flag| (flag, format!("{gate}={is_on}")))
            }
            Successor::Flag(_) | Successor::Removed { .. } => None,
        };
        let Some((flag, value)) = setting else {
            return format!("--{name} is deprecated, and ignored because its successor is set");
        };

        values.set(flag, value);
        format!("--{name} is deprecated: use {replacement}")
    }
}
