//! Clients and prefixes that take a large part of a member's capacity.

use std::collections::BTreeSet;

use norn_go::{format_size, quote};
use norn_proto::nornpb::TopResponse;

use super::each_member;
use crate::commands::diagnose::observed::{Cluster, Unavailable};
use crate::commands::diagnose::problems;
use crate::commands::diagnose::report::Outcome;
use crate::commands::diagnose::report::Severity::Warning;

/// A member serves requests on one thread, so a host that takes this part of a core delays others.
const HOST_COST_PERCENT_MAX: u64 = 25;
/// The cost is estimated for a fast core, so a flood of small requests can saturate a throttled
/// member at a few percent. This is ten times the lease renewals of 5,000 Kubernetes nodes.
const HOST_REQUESTS_PER_SECOND_MAX: u64 = 5_000;
/// A client multiplexes its calls, and kube-apiserver opens a few hundred connections at most.
const HOST_CONNECTIONS_MAX: u64 = 1_000;
/// With as much history as data, a prefix of this size exceeds the quota.
const PREFIX_QUOTA_PERCENT_MAX: u64 = 50;
/// The share of `--max-keys-per-prefix` at which the alert fires too.
const KEY_LIMIT_PERCENT_MAX: f64 = 80.0;

pub(super) fn clients(cluster: &Cluster, out: &mut Outcome) {
    each_member(cluster, out, |member, out| {
        let load = member.load.as_ref().map_err(Clone::clone)?;
        let name = member.label();
        let micros = load.duration_us.max(1);
        for host in &load.hosts {
            let address = String::from_utf8_lossy(&host.name);
            let percent = host.cost_ns / 10 / micros;
            let rate = host.requests.saturating_mul(1_000_000) / micros;
            if percent >= HOST_COST_PERCENT_MAX || rate > HOST_REQUESTS_PER_SECOND_MAX {
                let summary = format!(
                    "host {address} takes {percent}% of a core of {name} with {rate} requests/s{}",
                    heaviest(load)
                );
                out.find(Warning, &problems::HEAVY_CLIENT, summary);
            } else if host.connections_open > HOST_CONNECTIONS_MAX {
                let open = host.connections_open;
                let summary = format!("host {address} has {open} connections to {name}");
                out.find(Warning, &problems::HEAVY_CLIENT, summary);
            }
        }
        Ok(())
    });
}

fn heaviest(load: &TopResponse) -> String {
    let lists = [("client", &load.clients), ("user", &load.users), ("prefix", &load.prefixes)];
    let first = lists.into_iter().filter_map(|(kind, rows)| {
        let row = rows.first().filter(|row| !row.name.is_empty())?;
        Some(format!("; heaviest {kind}: {}", quote(&row.name)))
    });
    first.collect()
}

pub(super) fn prefixes(cluster: &Cluster, out: &mut Outcome) {
    key_limits(cluster, out);
    unmatched_key_limits(cluster, out);
    large_prefixes(cluster, out);
}

/// Reports each prefix once, although every member that a client has used lists it.
fn key_limits(cluster: &Cluster, out: &mut Outcome) {
    let mut reported = BTreeSet::new();

    for metrics in cluster.serving().filter_map(|member| member.second.metrics().ok()) {
        // Both families list the same prefixes in the same order.
        let usage = metrics.series("norn_prefix_keys").zip(metrics.series("norn_prefix_keys_max"));

        for (keys, limit) in usage {
            let prefix = keys.label("prefix").unwrap_or_default();
            let is_nearly_full = keys.value * 100.0 >= limit.value * KEY_LIMIT_PERCENT_MAX;

            if is_nearly_full && reported.insert(prefix) {
                let name = quote(prefix.as_bytes());
                let summary =
                    format!("{name} has {} keys, and may have {}", keys.value, limit.value);
                out.find(Warning, &problems::KEY_LIMIT, summary);
            }
        }
    }
}

/// Reports the patterns that limit none of the keys. In an empty store that says nothing, and a
/// limit of 0 is meant to keep its prefix empty.
fn unmatched_key_limits(cluster: &Cluster, out: &mut Outcome) {
    let mut reported = BTreeSet::new();

    for metrics in cluster.serving().filter_map(|member| member.second.metrics().ok()) {
        let has_keys =
            metrics.series("etcd_debugging_mvcc_keys_total").any(|keys| keys.value > 0.0);
        // Both families list the same patterns in the same order.
        let limits =
            metrics.series("norn_key_limit").zip(metrics.series("norn_key_limit_unmatched"));

        for (limit, unmatched) in limits {
            let pattern = limit.label("pattern").unwrap_or_default();
            let is_suspect = has_keys && limit.value > 0.0 && unmatched.value > 0.0;

            if is_suspect && reported.insert(pattern) {
                let pattern = quote(pattern.as_bytes());
                let summary = format!("no key matches {pattern} in --max-keys-per-prefix");
                out.find(Warning, &problems::UNMATCHED_KEY_LIMIT, summary);
            }
        }
    }
}

fn large_prefixes(cluster: &Cluster, out: &mut Outcome) {
    let prefixes = match &cluster.prefixes {
        Ok(prefixes) => prefixes,
        Err(reason) => return out.skip(None, reason),
    };
    if prefixes.unexamined > 0 {
        let keys = prefixes.unexamined;
        let reason = format!("the survey ended {keys} keys before the last; run `nornctl du`");
        out.skip(None, &Unavailable(reason));
    }

    let limits = cluster.serving().filter_map(|member| {
        Some((member.second.quota().ok()?, member.second.size_in_use().ok()?))
    });
    let Some((quota, in_use)) = limits.min() else {
        return out.skip(None, &Unavailable::new("no member reports a quota"));
    };

    // The first keys of a prefix may be larger or smaller than the others.
    let is_too_high = prefixes.groups.iter().any(|prefix| prefix.bytes > in_use + in_use / 10);
    let is_large = |bytes: u64| bytes.saturating_mul(100) / quota >= PREFIX_QUOTA_PERCENT_MAX;
    let is_too_low = prefixes.bytes().is_some_and(|bytes| bytes < in_use / 2);
    if is_large(in_use) && (is_too_high || is_too_low) {
        let size = format_size(in_use);
        let reason = format!("the sampled keys do not explain the {size} in use; run `nornctl du`");
        return out.skip(None, &Unavailable(reason));
    }

    for prefix in &prefixes.groups {
        let bytes = prefix.bytes.min(in_use);
        if is_large(bytes) {
            let name = quote(&prefix.name);
            let keys = prefix.keys;
            let size = format_size(bytes);
            let percent = bytes.saturating_mul(100) / quota;
            let summary =
                format!("{name} has {keys} keys in about {size}, {percent}% of the quota");
            out.find(Warning, &problems::LARGE_PREFIX, summary);
        }
    }
}
