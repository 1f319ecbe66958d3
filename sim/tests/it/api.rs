//! Coverage of etcd's API: simulated clients use all of it, except for the requests, fields and
//! errors that are listed here with a reason.

use std::collections::{BTreeMap, BTreeSet};

use norn_node::Error;
use norn_sim::event_log::api_coverage::{ApiCoverage, collect};
use norn_sim::{Options, Profile, run};
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value};

/// Number of seeds. It is enough for every request to occur.
const SEEDS: u64 = 60;
const SEEDS_WITH_USERS: u64 = 8;

/// Messages of methods whose names differ from the method's.
const IRREGULAR_MESSAGE_NAMES: [(&str, &str); 5] = [
    ("Compact", "CompactionRequest"),
    ("AuthEnable", "AuthEnableRequest"),
    ("HashKv", "HashKVRequest"),
    ("MoveLeader", "MoveLeaderRequest"),
    ("AuthAuthenticate", "InternalAuthenticateRequest"),
];

/// Requests and fields that the core tier leaves out.
const UNCOVERED_REQUESTS: [(&str, &str); 6] = [
    ("AuthUserAddRequest.password", HASHED),
    ("AuthUserChangePasswordRequest.password", HASHED),
    ("AuthenticateRequest", HASHED),
    ("AuthenticateRequest.name", HASHED),
    ("AuthenticateRequest.password", HASHED),
    ("SnapshotRequest", "the node exports a file (Method::Export), and the server sends it"),
];
const HASHED: &str = "the server hashes or compares passwords; the node has a request of its own";

/// Errors that no simulated member returns.
const UNCOVERED_ERRORS: [(&str, &str); 19] = [
    ("BadPasswordHash", PASSWORD_CHECK),
    ("Corrupt", "members compare their data in the cluster tier"),
    ("DowngradeInProcess", "some seeds have it, and not these"),
    ("InvalidAuthMgmt", "removing root would take the administrator client's rights"),
    ("InvalidClientApiVersion", SERVER_ONLY),
    ("MemberExists", "ids of members come from their URLs and the time"),
    ("MemberNotEnoughStarted", "some seeds have it, and not these"),
    ("NoInflightDowngrade", "the downgrading operator waits until the downgrade has begun"),
    ("NoLeader", SERVER_ONLY),
    ("NoPasswordUser", PASSWORD_CHECK),
    ("NotCapable", SERVER_ONLY),
    ("PeerUrlExists", "a machine has one URL, and each member a machine"),
    ("PermissionNotGranted", "the administrator client only revokes granted permissions"),
    ("RangeStreamFilter", "returned before the request reaches a member"),
    ("RangeStreamSort", "returned before the request reaches a member"),
    ("RootRoleNotExist", "the administrator client gives root its role first"),
    ("Stopped", SERVER_ONLY),
    ("TimeoutWaitAppliedIndex", "some seeds have it, and not these"),
    ("WatchCanceled", SERVER_ONLY),
];
const SERVER_ONLY: &str = "returned by the server, not the node";
const PASSWORD_CHECK: &str = "the server checks passwords";

fn without_reason<'a>(all: &'a BTreeSet<String>, reasons: &[(&str, &str)]) -> Vec<&'a String> {
    all.iter().filter(|name| !reasons.iter().any(|(known, _)| known == name)).collect()
}

fn request_descriptor(pool: &DescriptorPool, method: &str) -> Option<MessageDescriptor> {
    let named = IRREGULAR_MESSAGE_NAMES.iter().find(|(name, _)| *name == method);
    let name = named.map_or(format!("{method}Request"), |(_, message)| (*message).to_owned());
    pool.get_message_by_name(&format!("etcdserverpb.{name}"))
}

/// Adds all fields that have a value in a message, and those of the messages in it.
fn collect_used_fields(message: &DynamicMessage, fields: &mut BTreeSet<String>) {
    for (field, value) in message.fields() {
        fields.insert(field.full_name().to_owned());
        let inside: Vec<&Value> = match value {
            Value::List(list) => list.iter().collect(),
            one => vec![one],
        };
        inside
            .iter()
            .filter_map(|value| value.as_message())
            .for_each(|inner| collect_used_fields(inner, fields));
    }
}

/// Adds all fields that a message can have, and those of the messages in it.
fn collect_possible_fields(message: &MessageDescriptor, fields: &mut BTreeSet<String>) {
    for field in message.fields() {
        if fields.insert(field.full_name().to_owned())
            && let Kind::Message(inner) = field.kind()
        {
            collect_possible_fields(&inner, fields);
        }
    }
}

fn observe_api_usage() -> ApiCoverage {
    collect(|| {
        for seed in 0..SEEDS {
            let profile = if seed % 2 == 0 { Profile::Swarm } else { Profile::Storm };
            let report = run(Options::draw(seed, profile, None), false);
            assert!(report.failure.is_none(), "{:?}", report.failure);
        }
        // Few of those seeds have users, whose administrator sends many kinds of request.
        for seed in 0..SEEDS_WITH_USERS {
            let mut options = Options::draw(seed, Profile::Calm, None);
            options.guests = 3;
            let report = run(options, false);
            assert!(report.failure.is_none(), "{:?}", report.failure);
        }
    })
}

#[test]
fn whole_api_is_covered_except_listed_exemptions() {
    let pool = DescriptorPool::decode(norn_proto::DESCRIPTORS).unwrap();
    let observed = observe_api_usage();
    let mut by_method: BTreeMap<&str, MessageDescriptor> = BTreeMap::new();
    let (mut wanted, mut given) = (BTreeSet::new(), BTreeSet::new());
    for (method, body) in &observed.requests {
        // Some methods are the node's own, and not part of etcd's API.
        let Some(message) = request_descriptor(&pool, method) else { continue };
        let message = by_method.entry(method).or_insert(message);
        // Some clients send invalid requests on purpose.
        if let Ok(message) = DynamicMessage::decode(message.clone(), body.clone()) {
            collect_used_fields(&message, &mut given);
        }
    }
    for service in ["KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth"] {
        let service = pool.get_service_by_name(&format!("etcdserverpb.{service}")).unwrap();
        for method in service.methods() {
            let input = method.input();
            if !by_method.values().any(|message| *message == input) {
                wanted.insert(input.full_name().to_owned());
            }
            collect_possible_fields(&input, &mut wanted);
        }
    }
    let short = |name: &String| name.trim_start_matches("etcdserverpb.").to_owned();
    let left_out: BTreeSet<String> = wanted.difference(&given).map(short).collect();
    assert_eq!(
        without_reason(&left_out, &UNCOVERED_REQUESTS),
        Vec::<&String>::new(),
        "are left out"
    );

    let errors = Error::FIXED.iter().map(|error| format!("{error:?}"));
    let not_given: BTreeSet<String> =
        errors.filter(|error| !observed.errors.contains(error)).collect();
    assert_eq!(
        without_reason(&not_given, &UNCOVERED_ERRORS),
        Vec::<&String>::new(),
        "are never returned"
    );
}
