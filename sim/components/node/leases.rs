//! Leases across elections, pauses and slow disks.
//!
//! The model is one time for each lease: until when its last renewal has promised it. A case begins
//! with leases of different ages, so that some expire during each fault.

use norn_harness::rng::Rng;
use norn_node::{Method, Time};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::Steps;
use super::faults::{Call, FaultyCluster, Outcome};

const STEPS: usize = 80;
/// More than a leader revokes at once, if that knob is tiny.
const LEASES_MAX: u64 = 16;

struct Lease {
    id: i64,
    /// The revision at which its key was written.
    revision: i64,
    promised_until: Time,
    /// When a member was first seen to have revoked it.
    revoked_at: Option<Time>,
}

struct Renewal {
    /// The position of its lease.
    lease: usize,
    call: Call,
    sent: Time,
}

pub(super) fn run(rng: Rng, steps: &Steps) {
    let faulty = &mut FaultyCluster::start(rng, steps, 3, |_, _| {});

    let count = faulty.rng.between(2, LEASES_MAX).cast_signed();
    let ttl_max = *faulty.rng.pick(&[2, 5, 10]);
    let mut leases: Vec<Lease> = (1..=count).map(|id| grant(faulty, id, ttl_max)).collect();
    let mut renewals = Vec::new();

    for _ in 0..STEPS {
        if !faulty.keeps_next_step() {
            continue;
        }

        if faulty.rng.chance_permille(400) {
            // A client that has lost its connection renews all its leases at once.
            for _ in 0..*faulty.rng.pick(&[1, 1, leases.len()]) {
                renewals.push(renew(faulty, &leases));
            }
        } else {
            faulty.step();
        }

        observe(faulty, &mut leases, &mut renewals);
    }

    faulty.heal();
    faulty.run_until("the end of all leases and renewals", |faulty| {
        let has_no_leases = faulty.running().all(|id| faulty.cluster.node(id).lessor().is_empty());
        let have_ended = renewals.iter().all(|renewal| faulty.has_ended(renewal.call));

        faulty.is_settled() && has_no_leases && have_ended
    });
    observe(faulty, &mut leases, &mut renewals);
}

/// Grants a lease, attaches a key to it, and may let it age by a tick.
fn grant(faulty: &mut FaultyCluster, id: i64, ttl_max: u64) -> Lease {
    let member = faulty.draw_member();
    let request = pb::LeaseGrantRequest { id, ttl: faulty.rng.between(1, ttl_max).cast_signed() };

    let sent = faulty.cluster.now;
    let granted: pb::LeaseGrantResponse =
        faulty.call_and_wait(member, Method::LeaseGrant, &request);

    let put = pb::PutRequest { key: key_of(id).into(), lease: id, ..Default::default() };
    let written: pb::PutResponse = faulty.call_and_wait(member, Method::Put, &put);

    if faulty.rng.chance_permille(300) {
        faulty.tick();
        faulty.cluster.deliver_all();
    }

    let revision = written.header.unwrap().revision;
    Lease { id, revision, promised_until: after_ttl(sent, granted.ttl), revoked_at: None }
}

fn renew(faulty: &mut FaultyCluster, leases: &[Lease]) -> Renewal {
    let lease = faulty.rng.below(leases.len() as u64) as usize;
    let request = pb::LeaseKeepAliveRequest { id: leases[lease].id };

    let member = faulty.draw_member();
    faulty.record("renew at", member);

    let call = faulty.call(member, Method::LeaseKeepAlive, &request);
    Renewal { lease, call, sent: faulty.cluster.now }
}

/// Takes the responses to renewals, and compares every member's leases with their promises.
fn observe(faulty: &mut FaultyCluster, leases: &mut [Lease], renewals: &mut Vec<Renewal>) {
    for lease in leases.iter_mut() {
        for node in faulty.running().map(|id| faulty.cluster.node(id)) {
            if node.store().current() < lease.revision {
                continue;
            }

            let exists = node.lessor().contains(lease.id);
            let has_key = node.store().index().live(key_of(lease.id).as_bytes()).is_some();
            assert_eq!(has_key, exists, "lease {} and its key end together", lease.id);

            if !exists {
                lease.revoked_at.get_or_insert(faulty.cluster.now);
            }
        }
    }

    renewals.retain(|renewal| match faulty.poll(renewal.call) {
        Outcome::Pending => true,
        Outcome::Response(Ok(body)) => {
            let lease = &mut leases[renewal.lease];
            match pb::LeaseKeepAliveResponse::decode(body).unwrap().ttl {
                0 => assert!(lease.revoked_at.is_some(), "lease {} is reported as gone", lease.id),
                ttl => {
                    lease.promised_until = lease.promised_until.max(after_ttl(renewal.sent, ttl));
                }
            }
            false
        }
        Outcome::Response(Err(_)) | Outcome::Lost => false,
    });

    for Lease { id, promised_until, revoked_at, .. } in leases {
        let is_early = revoked_at.is_some_and(|revoked_at| revoked_at < *promised_until);
        assert!(!is_early, "lease {id} was revoked at {revoked_at:?}, before {promised_until:?}");
    }
}

fn key_of(lease: i64) -> String {
    format!("key-{lease}")
}

fn after_ttl(start: Time, seconds: i64) -> Time {
    start + seconds.cast_unsigned() * 1_000
}
