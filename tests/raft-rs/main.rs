//! Compares `norn-raft` with raft-rs and openraft: three nodes on one thread, with storage and
//! messages in memory. Prints the time from the proposal of an entry until all have applied it.

mod norn;
mod open_raft;
mod raft_rs;

use std::time::{Duration, Instant};

use bytes::Bytes;

/// `nornd`'s allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const VOTERS: [u64; 3] = [1, 2, 3];
const PAYLOAD_BYTES: usize = 300;
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Length at which a log is compacted, so that it stays in the CPU's caches.
const LOG_ENTRIES_MAX: u64 = 1_000;
const ENTRIES_PER_ROUND: u64 = 20_000;
/// The libraries take turns, and the fastest round of each counts: noise only adds time.
const ROUNDS: usize = 30;

/// Three nodes, of which the first leads.
trait Group {
    fn elect() -> Self;
    /// Proposes `count` entries, and runs until no node has work left.
    fn replicate(&mut self, payload: &Bytes, count: u64);
    /// Payload bytes that the nodes have applied, in total.
    fn applied_bytes(&self) -> u64;
}

fn time_round<G: Group>(batch: u64) -> Duration {
    let mut group = G::elect();
    let payload = Bytes::from(vec![7; PAYLOAD_BYTES]);
    let started = Instant::now();
    for _ in 0..ENTRIES_PER_ROUND / batch {
        group.replicate(&payload, batch);
    }
    let took = started.elapsed();
    assert_eq!(group.applied_bytes(), ENTRIES_PER_ROUND * (VOTERS.len() * PAYLOAD_BYTES) as u64);
    took
}

fn main() {
    println!("| entries per batch | norn-raft, ns | raft-rs, ns | ratio | openraft, ns | ratio |");
    println!("|---|---|---|---|---|---|");

    let libraries =
        [time_round::<norn::Nodes>, time_round::<raft_rs::Nodes>, time_round::<open_raft::Nodes>];

    for batch in [1, 100] {
        let mut fastest = [Duration::MAX; 3];
        for _ in 0..ROUNDS {
            for (fastest, time_round) in fastest.iter_mut().zip(libraries) {
                *fastest = time_round(batch).min(*fastest);
            }
        }

        let [own, raft_rs, openraft] =
            fastest.map(|took| took.as_nanos() as f64 / ENTRIES_PER_ROUND as f64);
        let cells = |other: f64| format!("{other:.0} | {:.2}", other / own);
        println!("| {batch} | {own:.0} | {} | {} |", cells(raft_rs), cells(openraft));
    }
}
