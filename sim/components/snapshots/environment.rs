//! The machines of an episode: small files, and slow links to the receiver.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use norn_harness::rng::Rng;
use norn_node::{Config, Node};
use norn_raft::Message;
use norn_server::platform::runtime::simulated::{Environment, Host};

use super::MEMBERS;
use crate::cluster_tier::standalone::{DISK_US, LINK_US, RESEND_US};

/// A snapshot has several segments, and a member soon removes the start of its WAL.
const SEGMENT_BYTES: u64 = 4 << 10;
/// The window of a slow link, which would otherwise buffer the whole snapshot.
const LINK_BUFFER_BYTES: usize = 2 << 10;
/// Log lines that a failure shows.
const WARNINGS_MAX: usize = 15;

#[derive(Default)]
pub(super) struct Observations {
    /// The member that has led last.
    pub(super) leader: Host,
    pub(super) member_ids: [u64; MEMBERS],
    /// The receiver, and the bytes per second of each connection to it.
    pub(super) link_rate: Option<(Host, u64)>,
    /// The receiver, and the typical time of its writes in microseconds.
    pub(super) slow_disk: Option<(Host, u64)>,
    pub(super) bytes_to_receiver: u64,
    pub(super) is_installing: [bool; MEMBERS],
    leader_term: u64,
    warnings: VecDeque<String>,
}

impl Observations {
    pub(super) fn last_warnings(&self) -> String {
        self.warnings.iter().map(String::as_str).collect::<Vec<_>>().join("\n")
    }
}

pub(super) struct SlowLinks {
    rng: Rng,
    observations: Rc<RefCell<Observations>>,
    /// The machines that must be restarted.
    exited: Arc<Mutex<Vec<Host>>>,
}

impl SlowLinks {
    pub(super) fn new(
        rng: Rng,
        observations: Rc<RefCell<Observations>>,
        exited: Arc<Mutex<Vec<Host>>>,
    ) -> SlowLinks {
        SlowLinks { rng, observations, exited }
    }
}

impl Environment for SlowLinks {
    fn link_delay(&mut self, _: Host, _: Host) -> Duration {
        Duration::from_micros(self.rng.heavy_tailed(LINK_US))
    }

    fn link_rate(&mut self, _: Host, to: Host) -> Option<u64> {
        let (receiver, rate) = self.observations.borrow().link_rate?;
        (to == receiver).then_some(rate)
    }

    fn link_buffer(&mut self, from: Host, to: Host) -> Option<usize> {
        self.link_rate(from, to).map(|_| LINK_BUFFER_BYTES)
    }

    fn resend_delay(&mut self) -> Duration {
        Duration::from_micros(self.rng.heavy_tailed(RESEND_US))
    }

    fn disk_delay(&mut self, host: Host) -> Duration {
        let typical_us = match self.observations.borrow().slow_disk {
            Some((receiver, slow_us)) if receiver == host => slow_us,
            _ => DISK_US,
        };

        Duration::from_micros(self.rng.heavy_tailed(typical_us))
    }

    fn on_disk_failure(&mut self, host: Host) {
        self.exited.lock().expect("no panic while it is locked").push(host);
    }

    fn seed(&mut self, _: Host) -> u64 {
        self.rng.next()
    }

    fn adjust_config(&mut self, config: Config) -> Config {
        Config {
            wal_segment_bytes: SEGMENT_BYTES,
            wal_spare_pieces: 1,
            wals_max: 1,
            revlog_segment_bytes: SEGMENT_BYTES,
            memory_entries: 2,
            checkpoint_interval_ms: 0,
            // A read must reach the disk, in order to meet damage.
            cache_bytes: 0,
            ..config
        }
    }

    fn on_turn(&mut self, host: Host, node: &Node) {
        let mut observations = self.observations.borrow_mut();
        observations.member_ids[host] = node.id();
        observations.is_installing[host] = node.is_installing_snapshot();

        let term = node.raft().term().0;
        if node.is_leader() && term > observations.leader_term {
            observations.leader = host;
            observations.leader_term = term;
        }
    }

    fn on_data_sent(&mut self, from: Host, to: Host, data: &[u8]) {
        if self.link_rate(from, to).is_some() {
            self.observations.borrow_mut().bytes_to_receiver += data.len() as u64;
        }
    }

    fn on_log_line(&mut self, host: Host, line: &str) {
        if line.contains(r#""level":"info""#) {
            return;
        }

        let warnings = &mut self.observations.borrow_mut().warnings;
        if warnings.len() == WARNINGS_MAX {
            warnings.pop_front();
        }
        warnings.push_back(format!("n{}: {}", host + 1, line.trim_end()));
    }

    fn on_corruption_accepted(&mut self, from: Host, to: Host) {
        panic!("n{} has accepted corrupt data from n{}", to + 1, from + 1);
    }

    // The model needs no messages.
    fn on_data_corrupted(&mut self, _: Host, _: Host) {}
    fn on_messages(&mut self, _: Host, _: &[Message]) {}
}
