//! Compares `norn-raft` with raft-rs: three nodes on one thread, with storage and messages in
//! memory. Prints the time from the proposal of an entry until all three have applied it.

mod norn;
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
const ENTRIES_PER_ROUND: u64 = 100_000;
/// The libraries take turns, and the fastest round of each counts: noise only adds time.
const ROUNDS: usize = 15;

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
    println!(
        "| entries per batch | norn-raft, ns per entry | raft-rs | ratio |\n|---|---|---|---|"
    );
    for batch in [1, 100] {
        let mut own = Duration::MAX;
        let mut other = Duration::MAX;
        for _ in 0..ROUNDS {
            own = own.min(time_round::<norn::Nodes>(batch));
            other = other.min(time_round::<raft_rs::Nodes>(batch));
        }
        let [own, other] = [own, other].map(|took| took.as_nanos() / u128::from(ENTRIES_PER_ROUND));
        println!("| {batch} | {own} | {other} | {:.2} |", other as f64 / own as f64);
    }
}
