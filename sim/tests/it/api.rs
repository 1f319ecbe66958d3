//! Coverage of etcd's API: simulated clients use all of it, except for the requests, fields and
//! errors that are listed here with a reason.

use std::collections::{BTreeMap, BTreeSet};

use norn_node::Error;
use norn_sim::tracing::heard::{Heard, listen};
use norn_sim::{Options, Profile, run};
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value};

/// Number of seeds. It is enough for every request to occur.
const SEEDS: u64 = 60;

/// Messages of methods whose names differ from the method's.
const NAMED_OTHERWISE: [(&str, &str); 5] = [
    ("Compact", "CompactionRequest"),
    ("AuthEnable", "AuthEnableRequest"),
    ("HashKv", "HashKVRequest"),
    ("MoveLeader", "MoveLeaderRequest"),
    ("AuthAuthenticate", "InternalAuthenticateRequest"),
];

/// Requests and fields that the core tier leaves out.
const LEFT_OUT: [(&str, &str); 6] = [
    ("AuthUserAddRequest.password", HASHED),
    ("AuthUserChangePasswordRequest.password", HASHED),
    ("AuthenticateRequest", HASHED),
    ("AuthenticateRequest.name", HASHED),
    ("AuthenticateRequest.password", HASHED),
    ("SnapshotRequest", "the node is asked for a file (Method::Export), and the server sends it"),
];
const HASHED: &str = "the server hashes or compares passwords; the node has a request of its own";

/// Errors that no simulated member returns.
const NOT_GIVEN: [(&str, &str); 18] = [
    ("BadPasswordHash", OF_PASSWORDS),
    ("Corrupt", "members compare their data in the cluster tier"),
    ("InvalidAuthMgmt", "removing root would take the administrator client's rights"),
    ("InvalidClientApiVersion", OF_SERVER),
    ("MemberExists", "ids of members come from their URLs and the time"),
    ("MemberNotEnoughStarted", "some seeds have it, and not these"),
    ("NoInflightDowngrade", "the downgrading operator waits until the downgrade has begun"),
    ("NoLeader", OF_SERVER),
    ("NoPasswordUser", OF_PASSWORDS),
    ("NotCapable", OF_SERVER),
    ("PeerUrlExists", "a machine has one URL, and each member a machine"),
    ("PermissionNotGranted", "the administrator client only revokes granted permissions"),
    ("RangeStreamFilter", "returned before the request reaches a member"),
    ("RangeStreamSort", "returned before the request reaches a member"),
    ("RootRoleNotExist", "the administrator client gives root its role first"),
    ("Stopped", OF_SERVER),
    ("TimeoutWaitAppliedIndex", "some seeds have it, and not these"),
    ("WatchCanceled", OF_SERVER),
];
const OF_SERVER: &str = "returned by the server, not the node";
const OF_PASSWORDS: &str = "the server checks passwords";

fn without_reason<'a>(all: &'a BTreeSet<String>, reasons: &[(&str, &str)]) -> Vec<&'a String> {
    all.iter().filter(|name| !reasons.iter().any(|(known, _)| known == name)).collect()
}

fn message_of(pool: &DescriptorPool, method: &str) -> Option<MessageDescriptor> {
    let named = NAMED_OTHERWISE.iter().find(|(name, _)| *name == method);
    let name = named.map_or(format!("{method}Request"), |(_, message)| (*message).to_owned());
    pool.get_message_by_name(&format!("etcdserverpb.{name}"))
}

/// Adds all fields that have a value in a message, and those of the messages in it.
fn used(message: &DynamicMessage, fields: &mut BTreeSet<String>) {
    for (field, value) in message.fields() {
        fields.insert(field.full_name().to_owned());
        let inside: Vec<&Value> = match value {
            Value::List(list) => list.iter().collect(),
            one => vec![one],
        };
        inside.iter().filter_map(|value| value.as_message()).for_each(|inner| used(inner, fields));
    }
}

/// Adds all fields that a message can have, and those of the messages in it.
fn possible(message: &MessageDescriptor, fields: &mut BTreeSet<String>) {
    for field in message.fields() {
        if fields.insert(field.full_name().to_owned())
            && let Kind::Message(inner) = field.kind()
        {
            possible(&inner, fields);
        }
    }
}

fn heard() -> Heard {
    listen(|| {
        for seed in 0..SEEDS {
            let profile = if seed % 2 == 0 { Profile::Swarm } else { Profile::Storm };
            let report = run(Options::draw(seed, profile, None), false);
            assert!(report.failure.is_none(), "{:?}", report.failure);
        }
    })
}

#[test]
fn nothing_of_the_api_is_left_out_without_a_reason() {
    let pool = DescriptorPool::decode(norn_proto::DESCRIPTORS).unwrap();
    let heard = heard();
    let mut by_method: BTreeMap<&str, MessageDescriptor> = BTreeMap::new();
    let (mut wanted, mut given) = (BTreeSet::new(), BTreeSet::new());
    for (method, body) in &heard.requests {
        // Some methods are the node's own, and not part of etcd's API.
        let Some(message) = message_of(&pool, method) else { continue };
        let message = by_method.entry(method).or_insert(message);
        // Some clients send invalid requests on purpose.
        if let Ok(message) = DynamicMessage::decode(message.clone(), body.clone()) {
            used(&message, &mut given);
        }
    }
    for service in ["KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth"] {
        let service = pool.get_service_by_name(&format!("etcdserverpb.{service}")).unwrap();
        for method in service.methods() {
            let input = method.input();
            if !by_method.values().any(|message| *message == input) {
                wanted.insert(input.full_name().to_owned());
            }
            possible(&input, &mut wanted);
        }
    }
    let short = |name: &String| name.trim_start_matches("etcdserverpb.").to_owned();
    let left_out: BTreeSet<String> = wanted.difference(&given).map(short).collect();
    assert_eq!(without_reason(&left_out, &LEFT_OUT), Vec::<&String>::new(), "are left out");

    let errors = Error::FIXED.iter().map(|error| format!("{error:?}"));
    let not_given: BTreeSet<String> =
        errors.filter(|error| !heard.errors.contains(error)).collect();
    assert_eq!(without_reason(&not_given, &NOT_GIVEN), Vec::<&String>::new(), "are never returned");
}
