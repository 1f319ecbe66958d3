//! The store's history under all faults at once.
//!
//! Transactions, reads, watchers, compactions, hashes, defragmentations and leases all use a few
//! keys and tiny files, so that each meets the others, and the faults, within a hundred steps.

use norn_harness::rng::Rng;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;

use super::Steps;
use super::faults::{FaultyCluster, draw_size};
use super::hashes::Hashes;
use super::key_history::{self, KeyHistory};
use super::transactions::Transactions;
use super::watch_clients::{self, WatchClients};
use crate::workload::weighted_index;

const STEPS: usize = 120;
const INITIAL_WRITES_MAX: u64 = 12;
const LEASES: u64 = 3;

#[derive(Clone, Copy)]
enum Step {
    Cluster,
    Write,
    Read,
    CollectReads,
    Watch,
    Compact,
    Hash,
    Defragment,
    Lease,
    AbandonCall,
}

/// Each step with its weight. A case leaves out or triples some of those after the first two.
const WEIGHTS: [(Step, u64); 10] = [
    (Step::Cluster, 45),
    (Step::Write, 20),
    (Step::Read, 7),
    (Step::CollectReads, 7),
    (Step::Watch, 10),
    (Step::Compact, 5),
    (Step::Hash, 4),
    (Step::Defragment, 2),
    (Step::Lease, 4),
    (Step::AbandonCall, 2),
];

struct Case<'a> {
    faulty: FaultyCluster<'a>,
    transactions: Transactions,
    watch_clients: WatchClients,
    hashes: Hashes,
}

pub(super) fn run(mut rng: Rng, steps: &Steps) {
    let size = draw_size(&mut rng, steps, &[1, 3, 3]);
    let mut weights = WEIGHTS.map(|(_, weight)| weight);
    for weight in &mut weights[2..] {
        *weight *= *rng.pick(&[0, 1, 1, 3]);
    }

    let mut faulty = FaultyCluster::start(rng, steps, size, watch_clients::draw_limits);
    let mut case = Case {
        transactions: Transactions::begin(&mut faulty),
        faulty,
        watch_clients: WatchClients::default(),
        hashes: Hashes::default(),
    };

    for _ in 0..case.faulty.rng.between(0, INITIAL_WRITES_MAX) {
        if case.faulty.keeps_next_step() {
            case.step(Step::Write);
            case.faulty.cluster.deliver_all();
        }
    }
    for _ in 0..STEPS {
        if !case.faulty.keeps_next_step() {
            continue;
        }

        let (step, _) = WEIGHTS[weighted_index(&mut case.faulty.rng, &weights)];
        case.step(step);
    }
    case.check();
}

impl Case<'_> {
    fn step(&mut self, step: Step) {
        let Case { faulty, transactions, watch_clients, hashes } = self;
        let member = faulty.draw_member();
        let known = transactions.known;

        match step {
            Step::Cluster => faulty.step(),
            Step::Write => transactions.write(faulty, member),
            Step::Read => transactions.read(faulty, member),
            Step::CollectReads => transactions.collect_read_responses(faulty),
            Step::Watch => {
                watch_clients.step(faulty, member, [known.may_be_compacted, known.revision]);
            }
            Step::Compact => transactions.compact(faulty, member),
            Step::Hash => hashes.request(faulty, member),
            Step::Defragment => {
                faulty.record("defragment", member);
                faulty.call_unchecked(member, Method::Defragment, &pb::DefragmentRequest {});
            }
            Step::Lease => use_lease(faulty, member),
            Step::AbandonCall => transactions.abandon_call(faulty),
        }

        transactions.collect_write_responses(faulty);
        hashes.collect_responses(faulty);
        watch_clients.collect(faulty, transactions.known.may_be_compacted);
    }

    fn check(self) {
        let Case { mut faulty, mut transactions, mut watch_clients, mut hashes } = self;

        faulty.heal();
        hashes.finish(&mut faulty);
        transactions.finish(&mut faulty);

        let member = faulty.members[0];
        let history = transactions.check(&mut faulty, member);
        watch_clients.drain(&mut faulty, &history, transactions.known.may_be_compacted);
        faulty.wait_until_idle();

        // What a member has in memory may hide what its files lack.
        if faulty.keeps_next_step() {
            let restarted = faulty.draw_member();
            faulty.crash(restarted);
            faulty.settle(&[]);
        }

        for member in faulty.members.clone() {
            check_store(&mut faulty, member, &history, transactions.known.compacted);
        }
    }
}

/// Grants or revokes a lease, or attaches a key to it. These keys are outside the model, but the
/// members must agree on them.
fn use_lease(faulty: &mut FaultyCluster, member: u64) {
    let id = faulty.rng.between(1, LEASES).cast_signed();
    faulty.record("use a lease at", member);

    match faulty.rng.below(6) {
        0 | 1 => {
            let ttl = faulty.rng.between(1, 10).cast_signed();
            faulty.call_unchecked(member, Method::LeaseGrant, &pb::LeaseGrantRequest { id, ttl });
        }
        2 => faulty.call_unchecked(member, Method::LeaseRevoke, &pb::LeaseRevokeRequest { id }),
        _ => {
            let key = format!("leased-{}", faulty.rng.below(LEASES)).into();
            let put = pb::PutRequest { key, lease: id, ..Default::default() };
            faulty.call_unchecked(member, Method::Put, &put);
        }
    }
}

/// Reads a member's oldest and newest revisions, and one between them.
fn check_store(faulty: &mut FaultyCluster, member: u64, history: &KeyHistory, compacted: i64) {
    let store = faulty.cluster.node(member).store();
    assert!(store.compacted().max(0) >= compacted, "the compaction at {compacted} is lost");

    let oldest = store.compacted().max(1);
    let newest = store.current();
    let between = faulty.rng.between(oldest.cast_unsigned(), newest.cast_unsigned()).cast_signed();

    let range = key_history::all_keys();
    for revision in [oldest, between, newest] {
        let request = pb::RangeRequest {
            key: range.start.clone(),
            range_end: range.end.clone(),
            revision,
            serializable: true,
            ..Default::default()
        };

        let stored: pb::RangeResponse = faulty.call_and_wait(member, Method::Range, &request);
        assert_eq!(stored.kvs, history.read(&range, revision), "the keys at revision {revision}");
    }
}
