//! Watchers with slow clients, compactions and snapshots.
//!
//! A case begins with some history, and aims each compaction at the revision that a watcher needs
//! next. In most cases a response takes several parts, so that the other steps meet it halfway.

use bytes::Bytes;
use norn_harness::rng::Rng;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;

use super::Steps;
use super::faults::{FaultyCluster, draw_size};
use super::key_history::{self, KeyHistory};
use super::transactions::Operation;
use super::watch_clients::{self, WatchClients};

const STEPS: usize = 70;

struct Case<'a> {
    faulty: FaultyCluster<'a>,
    leader: u64,
    /// The member that serves the watchers. Unless it leads, it is cut off at times.
    member: u64,
    /// The length of the longer values.
    value_bytes: usize,
    history: KeyHistory,
    revision: i64,
    compacted: i64,
    clients: WatchClients,
}

pub(super) fn run(mut rng: Rng, steps: &Steps) {
    let size = draw_size(&mut rng, steps, &[1, 1, 1, 3]);
    let faulty = FaultyCluster::start(rng, steps, size, |rng, config| {
        watch_clients::draw_limits(rng, config);
        config.compact_records = 2;
        // A member that returns must not depose the leader, or a write might fail.
        config.pre_vote = true;
    });

    let mut case = Case::new(faulty);
    for _ in 0..10 {
        if case.faulty.keeps_next_step() {
            case.write();
        }
    }
    for _ in 0..STEPS {
        if !case.faulty.keeps_next_step() {
            continue;
        }

        case.step();
    }

    case.faulty.heal();
    case.clients.drain(&mut case.faulty, &case.history, case.compacted);
    case.faulty.wait_until_idle();
}

impl<'a> Case<'a> {
    fn new(mut faulty: FaultyCluster<'a>) -> Case<'a> {
        let leader = faulty.leader().expect("the cluster is settled");
        let member = faulty.running().find(|id| *id != leader).unwrap_or(leader);
        faulty.cluster.disks[&member].miss_page_cache(*faulty.rng.pick(&[0, 1, 3]));

        Case {
            value_bytes: *faulty.rng.pick(&[200, 1_000, 3_000]),
            faulty,
            leader,
            member,
            history: KeyHistory::default(),
            revision: 1,
            compacted: 0,
            clients: WatchClients::default(),
        }
    }

    fn step(&mut self) {
        match self.faulty.rng.below(20) {
            0..4 => self.write(),
            4..14 => {
                self.clients.step(&mut self.faulty, self.member, [self.compacted, self.revision]);
            }
            14..16 => self.compact(),
            16 if self.member != self.leader => self.faulty.isolate(self.member),
            17 => self.faulty.heal(),
            _ => {
                self.faulty.tick();
                self.faulty.cluster.deliver_all();
            }
        }

        self.clients.collect(&mut self.faulty, self.compacted);
        self.clients.check(&self.history);
    }

    /// Puts the keys of a range, deletes those of another, or does both in one revision. The model
    /// gets the same write.
    fn write(&mut self) {
        let event_count = self.history.events.len();
        let revision = self.revision + 1;
        let (has_puts, has_delete) =
            *self.faulty.rng.pick(&[(true, false), (true, false), (false, true), (true, true)]);

        let mut operations = Vec::new();
        if has_puts {
            for key in key_history::keys_in(&key_history::draw_range(&mut self.faulty.rng)) {
                let len = *self.faulty.rng.pick(&[1, self.value_bytes]);
                let value = Bytes::from(vec![revision as u8; len]);

                self.history.put(revision, key.clone(), value.clone());
                operations.push(Operation::Put { key, value });
            }
        }
        if has_delete {
            let range = key_history::draw_range(&mut self.faulty.rng);

            self.history.delete(revision, &range);
            operations.push(Operation::Delete(range));
        }
        self.revision += i64::from(self.history.events.len() > event_count);

        let success = operations.iter().map(Operation::to_nested_request);
        let txn = pb::TxnRequest { success: success.collect(), ..Default::default() };
        let response: pb::TxnResponse = self.faulty.call_and_wait(self.leader, Method::Txn, &txn);

        assert_eq!(response.header.unwrap().revision, self.revision);
        self.faulty.steps.record("write", self.revision.cast_unsigned());
    }

    fn compact(&mut self) {
        let targets: Vec<i64> = self.clients.next_revisions().chain([self.revision]).collect();

        let rng = &mut self.faulty.rng;
        let revision = (rng.pick(&targets) + rng.below(3).cast_signed() - 1).min(self.revision);
        if revision <= self.compacted {
            return;
        }

        self.compacted = revision;
        self.faulty.steps.record("compact", revision.cast_unsigned());

        let request = pb::CompactionRequest { revision, physical: false };
        self.faulty.call_and_wait::<pb::CompactionResponse>(self.leader, Method::Compact, &request);
    }
}
