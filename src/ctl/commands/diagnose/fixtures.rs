//! Observations for tests.

use std::time::Duration;

use norn_proto::etcdserverpb as pb;
use norn_proto::nornpb::{TopResponse, Usage};

use super::observed::{Cluster, Member, Prefix, Prefixes, Sample, Unavailable};
use crate::commands::metrics::Metrics;

pub(super) const NOW: i64 = 1_000_000;

pub(super) type Change = fn(&mut Cluster);

const METRICS: &str = r#"norn_build_info{version="1.0",commit="c"} 1
etcd_server_has_leader 1
etcd_server_leader_changes_seen_total 1
process_start_time_seconds 990000
etcd_debugging_mvcc_compact_revision 0
etcd_debugging_mvcc_current_revision 50
etcd_debugging_mvcc_keys_total 10
etcd_disk_wal_fsync_duration_seconds_bucket{le="0.128"} 1000
etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 1000
etcd_network_active_peers{Remote="1"} 1
etcd_network_active_peers{Remote="2"} 1
etcd_network_active_peers{Remote="3"} 1"#;

/// The members n1, n2 and n3, which pass all checks. n1 leads.
pub(super) fn healthy() -> Cluster {
    let header =
        |member_id| pb::ResponseHeader { cluster_id: 0xc, member_id, ..Default::default() };
    let member = |id| {
        let endpoint = format!("http://n{id}:1");
        let name = format!("n{id}");
        let client_ur_ls = vec![endpoint.clone()];
        let status = pb::StatusResponse {
            header: Some(header(id)),
            version: "3.7.0".to_owned(),
            leader: 1,
            raft_index: 5_000,
            raft_applied_index: 5_000,
            db_size: 100,
            db_size_in_use: 100,
            db_size_quota: 1_000,
            ..Default::default()
        };
        let sample = Sample { status: Ok(status), metrics: Ok(Metrics::parse(METRICS)) };
        let hosts = vec![Usage { name: "10.0.0.9".into(), ..Default::default() }];
        Member {
            listed: Some(pb::Member { id, name, client_ur_ls, ..Default::default() }),
            endpoint,
            first: sample.clone(),
            second: sample,
            unready: Ok(Vec::new()),
            advice: None,
            certificate_expiry: Ok(Some(100 * NOW)),
            load: Ok(TopResponse { duration_us: 1_000_000, hosts, ..Default::default() }),
            hash: Ok(pb::HashKvResponse { hash: 7, ..Default::default() }),
            clock_offset: Some(0.0),
            has_other_history: false,
        }
    };
    let members: Vec<_> = (1..=3).map(member).collect();
    let listed = members.iter().filter_map(|member| member.listed.clone()).collect();
    let groups = vec![Prefix { name: "/a/".into(), keys: 10, bytes: 50 }];
    Cluster {
        time: Duration::from_secs(NOW as u64),
        listing: Ok(pb::MemberListResponse { header: Some(header(1)), members: listed }),
        members,
        prefixes: Ok(Prefixes { groups, ..Prefixes::default() }),
        backup: None,
    }
}

/// Gives the second sample the healthy metrics, with these lines in place of the same series.
pub(super) fn set(member: &mut Member, lines: &str) {
    let is_kept = |line: &&str| !lines.contains(line.rsplit_once(' ').unwrap().0);
    let kept = METRICS.lines().filter(is_kept).collect::<Vec<_>>().join("\n");
    member.second.metrics = Ok(Metrics::parse(&format!("{lines}\n{kept}")));
}

/// Makes a member unreachable from the command, but not from its peers.
pub(super) fn hide(member: &mut Member) {
    let silent = Member::unobserved(&member.endpoint, &Unavailable::new("connection refused"));
    *member = Member { listed: member.listed.take(), ..silent };
}

pub(super) fn stop(cluster: &mut Cluster, at: usize) {
    hide(&mut cluster.members[at]);
    let gone = (1..=3).filter(|id| !cluster.members[id - 1].responds());
    let lines: String =
        gone.map(|id| format!("etcd_network_active_peers{{Remote=\"{id}\"}} 0\n")).collect();
    for member in cluster.members.iter_mut().filter(|member| member.responds()) {
        set(member, &lines);
    }
}
