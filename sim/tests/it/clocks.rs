//! The clocks of an application's simulated members, as its clients and their logs show them.

use std::time::{Duration, SystemTime};

use norn_proto::etcdserverpb::lease_client::LeaseClient;
use norn_proto::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use norn_sim::application::{Cluster, run_seeds, sleep};

const MEMBER: usize = 0;
const LEASE: i64 = 7;
const TTL_S: i64 = 100;
const DAY: Duration = Duration::from_secs(86_400);

/// Runs a test on a cluster of one member, which has just granted the lease.
fn run_with_lease(test: impl AsyncFn(&Cluster) + Send + Sync) {
    run_seeds(0..2, 1, async |cluster| {
        let grant = async |cluster: &Cluster| {
            let request = LeaseGrantRequest { id: LEASE, ttl: TTL_S };
            LeaseClient::new(cluster.channel(MEMBER)).lease_grant(request).await.ok()
        };
        cluster.wait_for("a lease", grant).await;

        test(&cluster).await;
    });
}

/// The seconds that the lease has left, rounded down. -1: it has expired.
async fn remaining_ttl(cluster: &Cluster) -> i64 {
    let request = LeaseTimeToLiveRequest { id: LEASE, keys: false };
    let response = LeaseClient::new(cluster.channel(MEMBER)).lease_time_to_live(request).await;

    response.unwrap().into_inner().ttl
}

async fn assert_remaining_ttl(cluster: &Cluster, expected_s: i64) {
    let remaining_s = remaining_ttl(cluster).await;

    assert!((expected_s - 1..=expected_s).contains(&remaining_s), "{remaining_s} s are left");
}

fn last_logged_time(cluster: &Cluster) -> SystemTime {
    let log = cluster.log(MEMBER);
    let line: serde_json::Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();

    line["ts"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap().try_into().unwrap()
}

#[test]
fn skewed_clock_changes_the_pace_of_a_lease_and_keeps_its_offset() {
    run_with_lease(async |cluster| {
        for (ppm, expected_s) in [(500_000, 70), (-500_000, 60), (0, 40)] {
            cluster.skew_clock(MEMBER, ppm);
            sleep(Duration::from_secs(20)).await;

            assert_remaining_ttl(cluster, expected_s).await;
        }
    });
}

#[test]
#[should_panic = "a skew of -500001 ppm is beyond 500000"]
fn skew_beyond_half_is_refused() {
    run_with_lease(async |cluster| cluster.skew_clock(MEMBER, -500_001));
}

#[test]
fn jump_of_the_clock_makes_a_lease_expire_early() {
    run_with_lease(async |cluster| {
        cluster.jump_clock(MEMBER, Duration::from_secs(90));
        assert_remaining_ttl(cluster, 10).await;

        sleep(Duration::from_secs(15)).await;
        assert_eq!(remaining_ttl(cluster).await, -1);
    });
}

#[test]
fn wall_clock_that_is_set_back_changes_the_log_but_no_lease() {
    run_with_lease(async |cluster| {
        let before = last_logged_time(cluster);

        cluster.set_wall_clock_back(MEMBER, DAY);
        sleep(Duration::from_secs(20)).await;
        assert_remaining_ttl(cluster, 80).await;

        // An idle member logs nothing, but one that starts does.
        cluster.restart(MEMBER);
        cluster.wait_for("a leader", async |cluster| cluster.leader()).await;

        let lost = before.duration_since(last_logged_time(cluster)).unwrap();
        assert!((DAY - Duration::from_secs(60)..DAY).contains(&lost), "{lost:?}");
    });
}
