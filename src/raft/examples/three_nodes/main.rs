//! Raft and the WAL without the server: a replicated key-value store on three nodes.
//!
//! ```sh
//! cargo run -p norn-raft --example three_nodes -- [SEED]
//! ```
//!
//! `replica.rs` is what an application writes: the loop around [`norn_raft::RawNode`], and its
//! recovery from the WAL. `simulation.rs` supplies the clock, the network and the disks, crashes
//! the nodes, and checks the result. Neither library does I/O, so a seed determines the whole run.

mod replica;
mod simulation;

use std::error::Error;

use simulation::Simulation;

fn main() -> Result<(), Box<dyn Error>> {
    let seed = match std::env::args().nth(1) {
        Some(text) => {
            text.parse().map_err(|error| format!("the seed must be a number: {error}"))?
        }
        None => 0,
    };

    let report = Simulation::new(seed)?.run()?;

    println!(
        "seed {seed}: {} acknowledged writes, {} crashes",
        report.acknowledged, report.crashes
    );
    println!("all three nodes hold {:?}", report.values);
    Ok(())
}
