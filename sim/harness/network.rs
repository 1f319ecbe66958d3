//! Links between members: delay, loss, late duplicates, and cuts in one or both directions.

use std::collections::{BTreeMap, BTreeSet};

use norn_raft::{Message, MessageKind};

use crate::rng::Rng;

/// The most appends that a link reorders, of those that are sent at one instant.
const REORDERED_BURST_MAX: usize = 32;

/// The appends that a link has carried.
#[derive(Default)]
struct Appends {
    /// When the last one arrives.
    arrival_us: u64,
    /// When the last burst was sent, and its length.
    burst_us: u64,
    burst_len: usize,
    has_had_long_burst: bool,
}

pub struct Network {
    /// Links that are cut, as (from, to).
    cut: BTreeSet<(usize, usize)>,
    appends: BTreeMap<(usize, usize), Appends>,
    rng: Rng,
    links: Links,
}

/// How all links behave. Times are in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Links {
    pub latency_us: u64,
    pub loss_permille: u64,
    pub duplicate_permille: u64,
    /// Share of messages that are very late.
    pub tail_permille: u64,
    /// Share of responses that are delivered again, late.
    pub late_reply_permille: u64,
    pub election_us: u64,
    /// A deliberate bug, which the checks must notice.
    pub duplicates_proposals: bool,
}

impl Network {
    pub fn new(links: Links, rng: Rng) -> Network {
        Network { cut: BTreeSet::new(), appends: BTreeMap::new(), rng, links }
    }

    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(&(from, to))
    }

    pub fn cut(&mut self, links: impl IntoIterator<Item = (usize, usize)>) {
        self.cut.extend(links);
    }

    pub fn restore_link(&mut self, one: usize, other: usize) {
        self.cut.remove(&(one, other));
        self.cut.remove(&(other, one));
    }

    /// Restores all links. Loss and long delays stay.
    pub fn restore_links(&mut self) {
        self.cut.clear();
    }

    /// Restores all links, and ends loss, duplicates and long delays.
    pub fn heal(&mut self) {
        self.restore_links();
        self.links.loss_permille = 0;
        self.links.duplicate_permille = 0;
        self.links.tail_permille = 0;
        self.links.late_reply_permille = 0;
    }

    /// Delay of each copy of a message, in microseconds. Empty: the message is lost.
    pub fn delays(&mut self, message: &Message) -> Vec<u64> {
        let mut delays = Vec::new();
        if !self.rng.chance_permille(self.links.loss_permille) {
            delays.push(self.delay());
        }

        // A proposal that arrives twice would be two proposals. The streams between members never
        // duplicate messages, and etcd relies on that.
        let is_proposal = message.kind == MessageKind::Prop;
        if self.rng.chance_permille(self.links.duplicate_permille) && !is_proposal {
            delays.push(self.rng.between(0, 2_000_000));
        }

        if self.links.late_reply_permille > 0
            && message.kind.is_response()
            && self.rng.chance_permille(self.links.late_reply_permille)
        {
            // Other late replies are limited to half an election timeout. Later ones would keep a
            // leader without followers in office, and its lease responses are not confirmed by a
            // quorum.
            let is_vote = matches!(message.kind, MessageKind::VoteResp | MessageKind::PreVoteResp);
            let late_us = if is_vote { 2_000_000 } else { self.links.election_us / 2 };
            delays.push(self.rng.between(0, late_us));
        }

        if is_proposal && self.links.duplicates_proposals {
            delays.push(self.delay());
        }
        delays
    }

    /// A link keeps appends in order, as their TCP stream does. Only a run with long delays
    /// reorders them, and only until a long burst: a leader sends its whole window again after
    /// each reordering, so catching up would take quadratic time.
    pub fn keep_in_order(&mut self, from: usize, to: usize, now_us: u64, delay_us: &mut u64) {
        let link = self.appends.entry((from, to)).or_default();

        link.burst_len = if link.burst_us == now_us { link.burst_len + 1 } else { 1 };
        link.burst_us = now_us;
        link.has_had_long_burst |= link.burst_len > REORDERED_BURST_MAX;

        if self.links.tail_permille == 0 || link.has_had_long_burst {
            link.arrival_us = (now_us + *delay_us).max(link.arrival_us + 1);
            *delay_us = link.arrival_us - now_us;
        }
    }

    pub fn delay(&mut self) -> u64 {
        let tail = if self.rng.chance_permille(self.links.tail_permille) {
            self.rng.heavy_tailed(200_000)
        } else {
            0
        };
        10 + self.rng.between(self.links.latency_us / 2, self.links.latency_us * 2) + tail
    }

    /// Draws a partition of `nodes` members, as links to cut. `leader` is the preferred victim.
    pub fn draw_partition(
        rng: &mut Rng,
        nodes: usize,
        leader: Option<usize>,
    ) -> Vec<(usize, usize)> {
        let one = rng.below(nodes as u64) as usize;
        let victim = leader.unwrap_or(one);
        let all = || (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)));

        match rng.below(7) {
            // One member is isolated: the victim, or any.
            0 => all().filter(|(from, to)| (*from == victim) != (*to == victim)).collect(),
            1 => all().filter(|(from, to)| (*from == one) != (*to == one)).collect(),
            // One direction only: the victim's messages are lost, or those to the victim.
            2 => all().filter(|(from, to)| *from == victim && *to != victim).collect(),
            3 => all().filter(|(from, to)| *to == victim && *from != victim).collect(),
            4 => {
                let side: Vec<bool> = (0..nodes).map(|_| rng.chance_permille(500)).collect();
                all().filter(|(from, to)| side[*from] != side[*to]).collect()
            }
            // A bridge: two sides, and one member that reaches both.
            5 => {
                let side: Vec<bool> = (0..nodes).map(|_| rng.chance_permille(500)).collect();
                all()
                    .filter(|(from, to)| side[*from] != side[*to] && *from != one && *to != one)
                    .collect()
            }
            _ => all().filter(|(from, to)| from != to && rng.chance_permille(300)).collect(),
        }
    }
}
