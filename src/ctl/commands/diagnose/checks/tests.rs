use norn_proto::etcdserverpb as pb;
use serde_json::json;

use super::run;
use crate::commands::diagnose::fixtures::{Change, NOW, healthy, hide, set, stop};
use crate::commands::diagnose::observed::{Cluster, Timeline, Unavailable};
use crate::commands::diagnose::problems;

const DAY: i64 = 86_400;

/// The second status of n2.
fn status(cluster: &mut Cluster) -> &mut pb::StatusResponse {
    cluster.members[1].second.status.as_mut().unwrap()
}

fn metrics(cluster: &mut Cluster, lines: &str) {
    set(&mut cluster.members[1], lines);
}

fn sizes(cluster: &mut Cluster, size: i64, in_use: i64) {
    status(cluster).db_size = size;
    status(cluster).db_size_in_use = in_use;
    metrics(cluster, "etcd_debugging_mvcc_keys_total 50");
}

fn unmatched_key_limit(cluster: &mut Cluster) {
    let labels = r#"{pattern="a/"}"#;

    metrics(cluster, &format!("norn_key_limit{labels} 5\nnorn_key_limit_unmatched{labels} 1"));
}

fn prefix_usage(cluster: &mut Cluster, keys: u32) {
    let labels = r#"{prefix="/a/"}"#;
    let lines = format!("norn_prefix_keys{labels} {keys}\nnorn_prefix_keys_max{labels} 100");

    for member in &mut cluster.members {
        set(member, &lines);
    }
}

fn fsyncs(cluster: &mut Cluster, slow: u32) {
    let all = 1_000 + slow;
    metrics(cluster, &format!("etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"+Inf\"}} {all}"));
}

fn old_fsyncs(cluster: &mut Cluster, slow: u32) {
    fsyncs(cluster, slow);
    cluster.members[1].first = cluster.members[1].second.clone();
}

fn advice(code: &str) -> Option<norn_membership::Advice> {
    let advice = json!({"code": code, "member": "n2", "finding": "what n2 knows", "remedy": "Act"});
    serde_json::from_value(advice).unwrap()
}

fn lose_two_volumes(cluster: &mut Cluster) {
    for at in [0, 2] {
        stop(cluster, at);
        cluster.members[at].unready = Ok(vec!["membership failed: no leader at n2".to_owned()]);
    }
    status(cluster).leader = 0;
}

/// Gives the cluster, which is at revision 0, a backup with a current timeline for each pair of a
/// cluster ID and a revision.
fn back_up<'a>(cluster: &'a mut Cluster, ends: &[(u64, i64)]) -> &'a mut Timeline {
    let timelines = ends.iter().zip(1..).map(|(&(cluster_id, revision), number)| Timeline {
        number,
        cluster_id,
        revision,
        is_current: true,
        ..Timeline::default()
    });

    &mut cluster.backup.insert(Ok(timelines.collect())).as_mut().unwrap()[0]
}

/// Each change, with the start of each finding that it must cause.
const CASES: &[(Change, &[&str])] = &[
    (|c| stop(c, 2), &["critical member-down n3 does not respond at http://n3:1: connection ref"]),
    (
        |c| {
            stop(c, 2);
            c.members[2].certificate_expiry =
                Err(Unavailable::new("received fatal alert: UnknownCA"));
        },
        &["critical certificate-refused n3 runs, but a certificate is refused"],
    ),
    (|c| c.members[1].advice = advice("correct-flags"), &["warning certificate-refused n2"]),
    (|c| _ = back_up(c, &[(0xc, 0)]), &[]),
    (|c| _ = back_up(c, &[(0xc, 9)]), &["critical writes-lost the cluster does not continue"]),
    (|c| _ = back_up(c, &[(0xc, 0), (0xc, 0)]), &["critical writes-lost"]),
    (|c| back_up(c, &[(0xc, 0)]).is_contradicted = true, &["critical writes-lost"]),
    (|c| back_up(c, &[(0xc, 0)]).left_out = 3, &["warning writes-left-out"]),
    (|c| _ = back_up(c, &[(0xd, 0)]), &["warning backup-unusable no current timeline"]),
    (|c| hide(&mut c.members[2]), &["warning endpoint-unreachable n3"]),
    (|c| c.members[2].endpoint.clear(), &["warning member-joining n3"]),
    (
        |c| {
            stop(c, 2);
            c.members[2].endpoint.clear();
        },
        &["warning member-unstarted n3"],
    ),
    (
        |c| c.members[1].advice = advice("choose-cluster"),
        &["critical two-clusters n2 reports: what n2 knows"],
    ),
    (
        |c| {
            status(c).leader = 0;
            c.members[1].advice = advice("recover");
        },
        &["critical no-leader no leader is known to n2"],
    ),
    (
        |c| {
            c.members.iter_mut().for_each(|m| m.second.status.as_mut().unwrap().leader = 0);
            c.members[1].advice = advice("recover");
        },
        &["critical no-quorum no leader is known to n1, n2, n3: what n2 knows"],
    ),
    (
        |c| c.members.iter_mut().for_each(|member| member.advice = advice("choose-cluster")),
        &["critical two-clusters n1, n2, n3 report: what n2 knows"],
    ),
    (
        |c| c.members[1].has_other_history = true,
        &["critical two-clusters n2 has the ID of cluster c, but another history"],
    ),
    (
        |c| metrics(c, "norn_listed_members_missing 2"),
        &["warning members-missing the --initial-cluster of n2 names"],
    ),
    (
        |c| c.members[1].clock_offset = Some(-90.0),
        &["warning clock-drift the clock of n2 is 1m30s behind the others'"],
    ),
    (|c| c.members.iter_mut().for_each(|member| member.clock_offset = Some(90.0)), &[]),
    (
        lose_two_volumes,
        &[
            "critical member-waiting n1, n3 serve no clients: no leader at n2",
            "critical no-quorum there is no leader: a quorum is 2 of 3 voters, and 1 can vote",
        ],
    ),
    (|c| c.members[1].unready = Ok(vec!["x failed".into()]), &["warning member-unready n2"]),
    (
        |c| {
            c.members[1].first.status.as_mut().unwrap().header.as_mut().unwrap().cluster_id = 0xd;
            c.members[1].hash.as_mut().unwrap().hash = 8;
        },
        &["critical foreign-member n2 belongs to cluster d, not c"],
    ),
    (
        |c| metrics(c, "etcd_network_active_peers{Remote=\"3\"} 0"),
        &["warning peers-disconnected n2 has no peer connection to n3"],
    ),
    (|c| status(c).leader = 0, &["critical no-leader no leader is known to n2"]),
    (
        |c| {
            c.members[1].second.status = Err(Unavailable::new("cannot log in"));
            metrics(c, "etcd_server_has_leader 0");
        },
        &["critical no-leader"],
    ),
    (|c| metrics(c, "etcd_server_leader_changes_seen_total 7"), &["warning frequent-elections n2"]),
    (|c| metrics(c, "etcd_server_leader_changes_seen_total 7\nprocess_start_time_seconds 0"), &[]),
    (|c| status(c).raft_applied_index = 3_999, &["warning member-lags n2 has not applied 1001"]),
    (|c| (status(c).raft_index, status(c).raft_applied_index) = (90_000, 90_000), &[]),
    (
        |c| metrics(c, "norn_build_info{version=\"2.0\"} 1"),
        &["warning mixed-versions the members differ: Norn 1.0 c on n1, n3; Norn 2.0 on n2"],
    ),
    (
        |c| {
            let target_version = "3.6".to_owned();
            status(c).downgrade_info = Some(pb::DowngradeInfo { enabled: true, target_version });
        },
        &["warning downgrade-enabled"],
    ),
    (
        |c| status(c).errors = vec!["memberID:3  alarm:NOSPACE ".into()],
        &["critical alarm-nospace the NOSPACE alarm of n3"],
    ),
    (
        |c| {
            c.members[1].second.status = Err(Unavailable::new("permission denied"));
            metrics(c, "etcd_debugging_server_alarms{alarm_type=\"CORRUPT\",server_id=\"f\"} 1");
        },
        &["critical alarm-corrupt the CORRUPT alarm of member f"],
    ),
    (|c| sizes(c, 799, 799), &[]),
    (|c| sizes(c, 800, 800), &["warning quota-nearly-used the database of n2 takes 80%"]),
    (|c| sizes(c, 800, 100), &["warning needs-defrag"]),
    (|c| status(c).db_size_in_use = 500, &["warning history-not-compacted"]),
    (
        |c| metrics(c, "etcd_debugging_mvcc_current_revision 2e+05"),
        &["warning history-not-compacted the store retains 200000 revisions for 10 keys"],
    ),
    (
        |c| {
            sizes(c, 700, 700);
            let found = c.prefixes.as_mut().unwrap();
            found.written_bytes = 850;
            found.sampled_bytes = 50;
        },
        &["warning history-not-compacted the store retains 50 revisions for 50 keys"],
    ),
    (|c| metrics(c, "norn_disk_full 1"), &["critical disk-full the disk of n2"]),
    (
        |c| {
            status(c).header.as_mut().unwrap().revision = 2;
            c.members[1].first = c.members[1].second.clone();
        },
        &["critical hashes-differ the revisions after log entry 5000 differ: 0 on n1, n3; 2 on n2"],
    ),
    (|c| status(c).header.as_mut().unwrap().revision = 2, &[]),
    (
        |c| {
            c.members.truncate(2);
            c.members[0].second.status.as_mut().unwrap().db_size_quota = 2_000;
            sizes(c, 700, 700);
            c.prefixes.as_mut().unwrap().groups[0].bytes = 1_200;
        },
        &[],
    ),
    (|c| old_fsyncs(c, 9), &[]),
    (|c| old_fsyncs(c, 20), &["warning disk-slow 20 of 1020 WAL fsyncs of n2"]),
    (|c| fsyncs(c, 1), &[]),
    (|c| fsyncs(c, 3), &["warning disk-slow 3 of 3 WAL fsyncs of n2 took more than 128 ms just"]),
    (|c| metrics(c, "norn_disk_stall_seconds 4"), &["critical disk-stalled"]),
    (|c| metrics(c, "norn_disk_unrepaired_files 1"), &["critical disk-damaged"]),
    (|c| c.members[1].certificate_expiry = Ok(Some(NOW + 14 * DAY)), &[]),
    (
        |c| c.members[1].certificate_expiry = Ok(Some(NOW + 3 * DAY)),
        &["warning certificate-expiry a certificate of n2 expires in 3 d"],
    ),
    (
        |c| metrics(c, "norn_tls_certificate_expiry_timestamp_seconds{file=\"p\",flag=\"f\"} 5"),
        &["critical certificate-expiry a certificate of n2 has expired (--f=p)"],
    ),
    (
        |c| {
            hide(&mut c.members[1]);
            c.members[1].certificate_expiry = Err(Unavailable::new("certificate has expired"));
        },
        &["critical certificate-expiry the TLS handshake", "warning certificate-refused"],
    ),
    (
        |c| metrics(c, "norn_tls_reload_failed{file=\"p\",flag=\"f\"} 1"),
        &["warning tls-file-unusable n2 cannot load --f=p"],
    ),
    (
        |c| c.members[1].hash.as_mut().unwrap().hash = 8,
        &["critical hashes-differ the hashes at one revision differ: 7 on n1, n3; 8 on n2"],
    ),
    (
        |c| c.members[1].load.as_mut().unwrap().hosts[0].cost_ns = 300_000_000,
        &["warning heavy-client host 10.0.0.9 takes 30% of a core of n2"],
    ),
    (|c| c.members[1].load.as_mut().unwrap().hosts[0].requests = 5_000, &[]),
    (
        |c| c.members[1].load.as_mut().unwrap().hosts[0].requests = 5_001,
        &["warning heavy-client host 10.0.0.9 takes 0% of a core of n2 with 5001 requests/s"],
    ),
    (
        |c| c.members[1].load.as_mut().unwrap().hosts[0].connections_open = 1_001,
        &["warning heavy-client host 10.0.0.9 has 1001 connections"],
    ),
    (|c| c.prefixes.as_mut().unwrap().groups[0].bytes = 600, &[]),
    (
        |c| {
            c.members.truncate(2);
            c.members[0].second.status.as_mut().unwrap().db_size_quota = 2_000;
            sizes(c, 700, 700);
            c.prefixes.as_mut().unwrap().groups[0].bytes = 600;
        },
        &["warning large-prefix \"/a/\" has 10 keys in about 600 B, 60% of the quota"],
    ),
    (|c| prefix_usage(c, 79), &[]),
    (|c| prefix_usage(c, 80), &["warning key-limit \"/a/\" has 80 keys, and may have 100"]),
    (
        unmatched_key_limit,
        &["warning key-limit-unmatched no key matches \"a/\" in --max-keys-per-prefix"],
    ),
];

#[test]
fn healthy_cluster_passes_every_check() {
    for outcome in run(&healthy()).0 {
        assert_eq!(outcome.status(), "passed", "{outcome:?}");
    }
}

#[test]
fn each_change_causes_exactly_its_findings() {
    for (number, (change, wanted)) in CASES.iter().enumerate() {
        let mut cluster = healthy();
        change(&mut cluster);
        let found: Vec<_> = run(&cluster)
            .findings()
            .iter()
            .map(|(_, finding)| {
                format!("{} {} {}", finding.severity.name(), finding.problem.code, finding.summary)
            })
            .collect();
        let is_match = found.len() == wanted.len()
            && found.iter().zip(*wanted).all(|(found, wanted)| found.starts_with(wanted));
        assert!(is_match, "case {number}: found {found:#?}, wanted {wanted:#?}");
    }
}

#[test]
fn every_problem_has_a_case() {
    for problem in problems::ALL {
        let mut wanted = CASES.iter().flat_map(|(_, wanted)| *wanted);
        assert!(wanted.any(|line| line.contains(problem.code)), "{}", problem.code);
    }
}

#[test]
fn check_that_could_not_run_has_not_passed() {
    let cases: [(Change, &[&str]); 6] = [
        (|c| c.members[1].load = Err(Unavailable::new("etcd")), &["clients"]),
        (|c| c.members[1].certificate_expiry = Ok(None), &["certificates"]),
        (|c| c.prefixes = Err(Unavailable::new("permission denied")), &["prefixes"]),
        (|c| c.prefixes.as_mut().unwrap().unexamined = 1, &["prefixes"]),
        (
            |c| {
                let hash = c.members[1].hash.as_mut().unwrap();
                hash.hash = 8;
                hash.compact_revision = 3;
            },
            &["hashes"],
        ),
        (
            |c| c.members[1].second.metrics = Err(Unavailable::new("another port")),
            &["members", "leader", "versions", "compaction", "disk"],
        ),
    ];
    for (change, wanted) in cases {
        let mut cluster = healthy();
        change(&mut cluster);
        let report = run(&cluster);
        let others = report.0.iter().filter(|outcome| outcome.status() != "passed");
        assert_eq!(others.map(|outcome| outcome.check).collect::<Vec<_>>(), wanted);
        assert_eq!(report.severity(), None);
    }
}

#[test]
fn nothing_passes_without_the_member_list() {
    let cluster = Cluster { listing: Err(Unavailable::new("permission denied")), ..healthy() };
    assert!(run(&cluster).0.iter().all(|outcome| outcome.status() == "skipped"));
}

#[test]
fn only_a_member_that_differs_from_a_majority_is_to_be_replaced() {
    let remedy = |hashes: [u32; 3]| {
        let mut cluster = healthy();
        for (member, hash) in cluster.members.iter_mut().zip(hashes) {
            member.hash.as_mut().unwrap().hash = hash;
        }
        run(&cluster).findings()[0].1.remedy.clone()
    };

    assert!(remedy([7, 7, 8]).starts_with("A majority agrees, and differs from n3."));
    assert!(!remedy([7, 8, 9]).contains("replace"));
}
