//! The health check and the backup job of Bitnami's image.

use std::path::{Path, PathBuf};

use super::container::Container;
use crate::container::bitnami_jobs::{expired_snapshots, snapshot_name};
use crate::container::plan::{Client, Endpoints, Plan, SnapshotJob};

fn options(client: &Client) -> String {
    let variables = client.variables.with_prefix("ETCDCTL_");
    let assignments = variables.iter().map(|(name, value)| format!("{name}={value}"));

    assignments.chain(client.flags.iter().cloned()).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn snapshot_job(container: Container) -> SnapshotJob {
    match container.script("snapshot.sh").plan() {
        Plan::Snapshot(job) => job,
        other => panic!("no snapshot is saved: {other:?}"),
    }
}

#[test]
fn health_check_uses_the_members_own_settings() {
    let tls =
        "ETCD_ADVERTISE_CLIENT_URLS=https://a:1,http://b:2 ETCD_CERT_FILE=/c ETCD_KEY_FILE=/k";

    for (variables, url, expected) in [
        (String::new(), "http://127.0.0.1:2379", ""),
        (
            "ETCD_LISTEN_CLIENT_URLS=http://[::]:1 ETCD_ROOT_PASSWORD=p ETCD_CERT_FILE=/c".into(),
            "http://[::]:1",
            "ETCDCTL_PASSWORD=p ETCDCTL_USER=root",
        ),
        (
            format!("{tls} ETCD_TRUSTED_CA_FILE=/c"),
            "https://a:1",
            "ETCDCTL_CACERT=/c ETCDCTL_CERT=/c ETCDCTL_KEY=/k",
        ),
        (
            tls.into(),
            "https://a:1",
            "ETCDCTL_CERT=/c ETCDCTL_INSECURE_SKIP_TLS_VERIFY=true ETCDCTL_KEY=/k",
        ),
        (
            format!("{tls} ETCD_EXTRA_AUTH_FLAGS=--insecure-skip-tls-verify,--cert=/d"),
            "https://a:1",
            "ETCDCTL_KEY=/k --insecure-skip-tls-verify --cert=/d",
        ),
        (
            "ETCD_ROOT_PASSWORD=p ETCD_EXTRA_AUTH_FLAGS=--user=a:b".into(),
            "http://127.0.0.1:2379",
            "--user=a:b",
        ),
    ] {
        let container = Container::drop_in().file("/c", "").file("/k", "").env(&variables);
        let Plan::HealthCheck { client, endpoint } = container.script("healthcheck.sh").plan()
        else {
            panic!("the health is not checked");
        };

        assert_eq!((endpoint.as_str(), options(&client).as_str()), (url, expected));
    }
}

#[test]
fn backup_job_finds_the_pods_of_a_stateful_set() {
    let pods = |scheme| Endpoints::Pods {
        scheme,
        stateful_set: "store".into(),
        domain: "headless".into(),
        port: "2379".into(),
    };
    let container = Container::drop_in()
        .env("MY_STS_NAME=store ETCD_CLUSTER_DOMAIN=headless ETCD_TRUSTED_CA_FILE=/ca");

    assert_eq!(snapshot_job(container.clone()).endpoints, pods("http"));

    let with_tls = snapshot_job(container.file("/ca", ""));
    assert_eq!(with_tls.endpoints, pods("https"));
    assert_eq!(options(&with_tls.client), "ETCDCTL_CACERT=/ca");

    let alone = snapshot_job(Container::drop_in());
    assert_eq!(alone.endpoints, Endpoints::Url("http://127.0.0.1:2379".into()));
}

#[test]
fn backup_job_removes_only_its_oldest_snapshots() {
    let mut container = Container::drop_in().dir("/snapshots/db-0");
    for name in ["db-1", "db-2", "db-3", "db-4", "db-5.part", "before-upgrade.db"] {
        container = container.file(&format!("/snapshots/{name}"), "");
    }
    let expired = |limit: &str, saved: &str| {
        let limit = format!("ETCD_SNAPSHOT_HISTORY_LIMIT={limit}");
        let job = snapshot_job(container.clone().env(&limit));
        expired_snapshots(&job, &Path::new("/snapshots").join(saved), &container)
    };

    assert_eq!(expired("", "db-4"), ["/snapshots/db-2", "/snapshots/db-1"].map(PathBuf::from));
    assert_eq!(expired("2", "db-1"), [PathBuf::from("/snapshots/db-2")]);
    assert!(expired("3", "db-4").is_empty());
    assert_eq!(expired("4", "db-6"), [PathBuf::from("/snapshots/db-5.part")]);

    let negative = container.script("snapshot.sh").env("ETCD_SNAPSHOT_HISTORY_LIMIT=-1");
    negative.assert_refused("ETCD_SNAPSHOT_HISTORY_LIMIT is \"-1\"");
}

#[test]
fn snapshots_are_named_as_by_bitnamis_job() {
    assert_eq!(snapshot_name("2026-11-21T08:45:29.244330Z"), "db-2026-11-21_08-45");
}
