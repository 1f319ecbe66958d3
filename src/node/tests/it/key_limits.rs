//! Limits on the number of keys under a prefix.

use norn_node::{Code, Error, Method, NodeInput};
use norn_proto::etcdserverpb as pb;

use crate::failover::cluster;
use crate::world::{TestCluster, bytes, put_request};

fn member(limits: &[&str]) -> (TestCluster, u64) {
    let (mut world, id, _) = cluster(1, |_| {});
    let limits = limits.iter().map(|limit| limit.parse().unwrap()).collect();
    world.input(id, NodeInput::SetKeyLimits(limits));

    (world, id)
}

fn try_put(world: &mut TestCluster, id: u64, key: &str) -> Result<(), Error> {
    world.call(id, Method::Put, &put_request(key, "v"))
}

fn put_op(key: &str) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put_request(key, "v"))) }
}

/// A transaction whose comparison holds if `key` exists.
fn if_exists(
    key: &str,
    success: Vec<pb::RequestOp>,
    failure: Vec<pb::RequestOp>,
) -> pb::TxnRequest {
    let compare = pb::Compare {
        key: bytes(key),
        result: pb::compare::CompareResult::Greater.into(),
        target: pb::compare::CompareTarget::Version.into(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };

    pb::TxnRequest { compare: vec![compare], success, failure }
}

#[test]
fn full_prefix_rejects_only_new_keys() {
    let (mut world, id) = member(&["/r/*/=2"]);
    for key in ["/r/pods/1", "/r/pods/2"] {
        world.put(id, key, "v");
    }

    let error = try_put(&mut world, id, "/r/pods/3").unwrap_err();

    assert_eq!(error.code(), Code::ResourceExhausted);
    assert_eq!(
        error.to_string(),
        "etcdserver: too many keys under the prefix \"/r/pods/\": it has 2 of 2; delete some, or \
         raise --max-keys-per-prefix"
    );
    for key in ["/r/pods/1", "/r/podsx/1", "/r/nodes/1", "/r/pods", "/other/pods/3"] {
        try_put(&mut world, id, key).unwrap();
    }
    assert_eq!(world.node(id).alarm_counts().count(), 0);

    let delete = pb::DeleteRangeRequest { key: bytes("/r/pods/1"), ..Default::default() };
    world.call::<()>(id, Method::DeleteRange, &delete).unwrap();
    try_put(&mut world, id, "/r/pods/3").unwrap();
    assert_eq!(world.node(id).key_limit_rejections(), 1);
}

#[test]
fn transaction_is_checked_by_the_puts_that_it_would_run() {
    let (mut world, id) = member(&["/r/=2"]);
    world.put(id, "/r/1", "v");
    let two_new = || vec![put_op("/r/2"), put_op("/r/3")];
    let nested = pb::request_op::Request::RequestTxn(if_exists("/r/1", two_new(), Vec::new()));

    for (txn, is_rejected) in [
        (if_exists("/r/1", two_new(), Vec::new()), true),
        (if_exists("absent", Vec::new(), two_new()), true),
        (if_exists("/r/1", vec![pb::RequestOp { request: Some(nested) }], Vec::new()), true),
        (if_exists("absent", two_new(), Vec::new()), false),
        (if_exists("/r/1", vec![put_op("/r/1"), put_op("/r/2")], Vec::new()), false),
    ] {
        let result = world.call::<()>(id, Method::Txn, &txn);

        assert_eq!(result.map_err(|error| error.is_key_limit()).err(), is_rejected.then_some(true));
    }
}

#[test]
fn last_pattern_for_a_prefix_applies_and_outer_limits_still_hold() {
    let (mut world, id) = member(&["/r/*/=1", "/r/events/=3", "/r/=4"]);

    let keys = ["/r/a/1", "/r/a/2", "/r/events/1", "/r/events/2", "/r/events/3", "/r/b/1"];
    let accepted = keys.map(|key| try_put(&mut world, id, key).is_ok());

    assert_eq!(accepted, [true, false, true, true, true, false]);
}

#[test]
fn fullest_prefixes_are_reported() {
    let (mut world, id) = member(&["*/=4"]);
    for key in 0..4 {
        world.put(id, &format!("full/{key}"), "v");
    }
    world.put(id, "low/1", "v");

    for prefix in 0..100 {
        world.put(id, &format!("{prefix}/1"), "v");
        world.put(id, &format!("{prefix}/2"), "v");
    }

    let usage = world.node(id).prefix_usage();
    assert_eq!(usage.len(), 32);
    assert!(usage.iter().any(|usage| usage.prefix == "full/" && usage.keys == 4));
    assert!(usage.iter().all(|usage| usage.prefix != "low/"));
}

#[test]
fn existing_keys_show_full_prefixes_and_patterns_without_a_match() {
    let (mut world, id) = member(&[]);
    for key in ["/r/health", "/r/nodes/1", "/r/pods/1", "/r/pods/2", "/r/pods/3", "/s/pods/1"] {
        world.put(id, key, "v");
    }

    let limits = ["/r/*/=4", "r/*/=4", "/r/.*/=4"].map(|limit| limit.parse().unwrap());
    world.input(id, NodeInput::SetKeyLimits(limits.to_vec()));

    let usage = world.node(id).prefix_usage();
    let usage: Vec<_> = usage.iter().map(|usage| (&usage.prefix[..], usage.keys)).collect();
    assert_eq!(usage, [(&b"/r/pods/"[..], 3)]);

    let in_force = world.node(id).key_limits();
    let matches: Vec<bool> = in_force.iter().map(|(_, may_match)| *may_match).collect();
    assert_eq!(matches, [true, false, false]);
}
