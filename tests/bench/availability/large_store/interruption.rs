//! A replacement whose transfer is interrupted halfway.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use norn_faults::relay::{Link, Relay, Verdict as RelayVerdict};

use super::replacement::{LEADER, REPLACED, replace_member, snapshot_flags, write_steadily};
use super::{CALL_TIMEOUT, Dataset};
use crate::availability::servers::{POLL, Servers, Target, status};
use crate::availability::traffic::{address, block_on};
use crate::availability::{Cell, Result, Scenario, Verdict};
use crate::local_cluster::PeerProxy;

const GOAL: &str = "under a fifth of the bytes is sent again";
/// The paths of the requests that carry a snapshot.
const SNAPSHOT_PATHS: [&str; 2] = ["/raft/snapshot", "/norn/segments/"];

#[derive(Clone, Copy)]
enum Fault {
    /// The new member's link is cut for `--duration`.
    CutLink,
    KilledReceiver,
}

pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::with_one_row("a transfer whose link is cut halfway", GOAL, |target| {
            measure(target, Fault::CutLink)
        }),
        Scenario::with_one_row("a transfer whose receiver is killed halfway", GOAL, |target| {
            measure(target, Fault::KilledReceiver)
        }),
    ]
}

/// The relays in front of the members' peer ports, in the order in which they were added.
#[derive(Clone, Default)]
struct Relays {
    relays: Arc<Mutex<Vec<Relay>>>,
    snapshot_bytes: Arc<AtomicU64>,
    is_last_cut: Arc<AtomicBool>,
}

impl Relays {
    fn proxy(&self) -> PeerProxy {
        let relays = Arc::clone(&self.relays);

        Box::new(move |peer_url| {
            let relay = Relay::start(address(peer_url), Link::default())?;
            let url = format!("http://{}", relay.address());
            relays.lock().expect("no holder panics").push(relay);
            Ok(url)
        })
    }

    fn with_last(&self, action: impl FnOnce(&Relay)) {
        action(self.relays.lock().expect("no holder panics").last().expect("there are members"));
    }

    /// Counts the bytes of snapshots that reach the newest member.
    fn watch_last(&self) {
        let snapshot_bytes = Arc::clone(&self.snapshot_bytes);
        let is_cut = Arc::clone(&self.is_last_cut);

        self.with_last(|relay| {
            relay.set_rule(move |chunk| {
                if is_cut.load(Ordering::Relaxed) {
                    return RelayVerdict::Hold;
                }

                let is_snapshot = SNAPSHOT_PATHS.iter().any(|path| chunk.head.contains(path));
                if is_snapshot && chunk.is_from_dialer {
                    snapshot_bytes.fetch_add(chunk.len as u64, Ordering::Relaxed);
                }
                RelayVerdict::Forward
            });
        });
    }

    /// Lets nothing pass for a while. The connections do not survive that.
    fn cut_last(&self, duration: Duration) {
        self.is_last_cut.store(true, Ordering::Relaxed);
        std::thread::sleep(duration);

        self.with_last(Relay::close_connections);
        self.is_last_cut.store(false, Ordering::Relaxed);
    }

    fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }
}

fn measure(target: &Target<'_>, fault: Fault) -> Result<Cell> {
    let dataset = Dataset::LARGE_VALUES.scaled(target);
    let relays = Relays::default();
    let mut servers =
        dataset.start_with_proxy(target, 3, &snapshot_flags(dataset), Some(relays.proxy()))?;
    replace_member(&mut servers)?;
    relays.watch_last();

    // etcd sends its whole file, and Norn only the data that is in use.
    let endpoint = servers.endpoints().swap_remove(LEADER);
    let leader = block_on(status(&endpoint))?;
    let snapshot_bytes = if target.is_norn { leader.db_size_in_use } else { leader.db_size } as u64;

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| block_on(write_steadily(&endpoint, dataset, &is_done)));
        let joined = join(target, &mut servers, &relays, snapshot_bytes / 2, fault);

        is_done.store(true, Ordering::Relaxed);
        writer.join().expect("the writer does not panic").and(joined)
    })?;

    let repeated = relays.snapshot_bytes().saturating_sub(snapshot_bytes);
    let text = format!("{} MB of {} MB", repeated / 1_000_000, snapshot_bytes / 1_000_000);
    Ok(Cell::new(text, Verdict::Met(repeated < snapshot_bytes / 5))
        .with_figure("sent again", repeated as f64 / 1e6, "MB")
        .with_figure("snapshot", snapshot_bytes as f64 / 1e6, "MB"))
}

/// Starts the new member, injects the fault after `fault_at` bytes, and waits until it serves.
fn join(
    target: &Target<'_>,
    servers: &mut Servers,
    relays: &Relays,
    fault_at: u64,
    fault: Fault,
) -> Result<()> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    let check_deadline = || {
        if Instant::now() > deadline {
            return Err("the new member does not catch up".to_owned());
        }
        Ok(())
    };

    servers.spawn_members()?;
    while relays.snapshot_bytes() < fault_at {
        check_deadline()?;
        std::thread::sleep(POLL);
    }

    match fault {
        Fault::CutLink => relays.cut_last(target.plan.duration),
        Fault::KilledReceiver => {
            servers.kill(REPLACED);
            servers.spawn_members()?;
        }
    }

    while !servers.are_ready()? {
        check_deadline()?;
    }
    Ok(())
}
