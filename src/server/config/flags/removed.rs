//! Advice for flags of older etcd versions that are rejected as in etcd 3.7.

use super::DeprecatedFlag;

struct RemovedFlag {
    names: &'static [&'static str],
    version: &'static str,
    instead: &'static str,
}

const REMOVED: &[RemovedFlag] = &[
    RemovedFlag { names: &["debug"], version: "3.5", instead: "use --log-level=debug" },
    RemovedFlag { names: &["log-output"], version: "3.5", instead: "use --log-outputs" },
    RemovedFlag {
        names: &["log-package-levels"],
        version: "3.5",
        instead: "--log-level is for all of the log",
    },
    RemovedFlag {
        names: &["enable-v2", "experimental-enable-v2v3"],
        version: "3.6",
        instead: "the v2 API is gone: clients must use the v3 API",
    },
    RemovedFlag {
        names: &[
            "proxy",
            "proxy-failure-wait",
            "proxy-refresh-interval",
            "proxy-dial-timeout",
            "proxy-write-timeout",
            "proxy-read-timeout",
        ],
        version: "3.6",
        instead: "the v2 proxy is gone: let clients have the endpoints of all members, or put a TCP balancer before them",
    },
    RemovedFlag {
        names: &["discovery", "discovery-proxy"],
        version: "3.7",
        instead: "use --discovery-token and --discovery-endpoints",
    },
];

/// Advice for a flag that was removed. `None`: it never existed, or still does.
pub fn removed_flag_advice(name: &str) -> Option<String> {
    if let Some(flag) = REMOVED.iter().find(|flag| flag.names.contains(&name)) {
        return Some(format!("etcd {} removed --{name}; {}", flag.version, flag.instead));
    }
    let instead = DeprecatedFlag::find(name)?.replacement("true")?;
    Some(format!("etcd 3.7 removed --{name}; use {instead}"))
}

/// Advice for a variable or a key that makes a member of etcd 3.5 a proxy, or has it discover its
/// cluster. A member that ignored it would start an empty cluster of its own.
pub(in crate::config) fn removed_mode_advice(name: &str, value: &str) -> Option<String> {
    let is_on = match name {
        "proxy" => matches!(value, "on" | "readonly"),
        "discovery" => value.starts_with("http"),
        _ => false,
    };
    is_on.then(|| removed_flag_advice(name)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_flag_error_names_the_replacement() {
        assert!(
            removed_flag_advice("enable-v2").unwrap().starts_with("etcd 3.6 removed --enable-v2; ")
        );
        let text = "etcd 3.7 removed --experimental-corrupt-check-time; use --corrupt-check-time";
        assert_eq!(removed_flag_advice("experimental-corrupt-check-time").as_deref(), Some(text));
        assert_eq!(removed_flag_advice("experimental-nothing"), None);
        assert_eq!(removed_flag_advice("name"), None);
        // None of them is a flag now.
        let all = REMOVED.iter().flat_map(|flag| flag.names);
        assert!(all.into_iter().all(|name| crate::config::flags::find(name).is_none()));
    }
}
