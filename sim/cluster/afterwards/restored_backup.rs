//! A new cluster is restored from a snapshot.

use std::rc::Rc;
use std::time::Duration;

use norn_server::runtime::simulated::Death;
use norn_server::runtime::time::timeout;

use super::new_cluster::{Founding, give_up_the_old, is_as_before, read_all};
use super::troubles::{Troubles, crash};
use super::{PATIENCE, is_due};
use crate::cluster::backups;
use crate::cluster::grpc::Channel;
use crate::cluster::state::{Backup, State};
use crate::rng::Rng;
use crate::tracing::history::{Failure, Verdict};
use crate::tracing::span::Span;
use crate::workload;

/// The revision bump of every second restored cluster.
const GAP: i64 = 1_000_000;

/// Restores a new cluster from the last snapshot saved during the fault phase. It must have the
/// snapshot's data, accept writes, and serve no older revision. Nothing is checked after this.
pub async fn restore_backup(state: &Rc<State>, rng: &mut Rng, visitor: usize) {
    let backup = state.backup.borrow().clone();
    let Some(backup) = backup.filter(|_| is_due(&state.options, 4, 3) && !state.is_over.get())
    else {
        return;
    };
    let is_followed = state.raft.borrow().lost_at.is_none();
    if !is_followed || state.options.machines() < backups::MEMBERS {
        return;
    }
    give_up_the_old(state, rng, visitor);
    if let Err(failure) = restore(state, rng, &backup).await {
        state.fail(failure);
    }
}

/// Restores one machine after the other. Old members still run on the others meanwhile.
async fn restore(state: &State, rng: &mut Rng, backup: &Backup) -> Verdict {
    let (troubles, saved) = (Troubles::begin(rng), backup.revision);
    troubles.interrupt_starts(rng.below(backups::MEMBERS as u64) as usize);
    let bump = *rng.pick(&[0, GAP]);
    for host in 0..backups::MEMBERS {
        crash(host, Death::Process, rng);
        backups::restore(state, backup, host, bump.unsigned_abs())
            .map_err(|error| Failure::new("A saved snapshot can be restored.", error))?;
        troubles.run(host, Founding::of_three(backups::TOKEN).command_line(host));
        madsim::time::sleep(Duration::from_millis(rng.below(2_000))).await;
    }
    for host in 0..backups::MEMBERS {
        is_as_before(host, saved, &read_all(host, saved + bump).await?.unwrap_or_default())?;
        if bump > 0 && (read_all(host, saved).await?.is_some() || is_watched(host, saved).await) {
            let detail = format!("n{}: revision {saved}, which was raised by {bump}", host + 1);
            return Err(Failure::new("After a restore no old revision is served.", detail));
        }
    }
    troubles.check().await
}

/// Whether a watch from this revision gets events. A broken connection counts as no.
async fn is_watched(host: usize, revision: i64) -> bool {
    let heard = async {
        let mut stream = Channel::open(host, PATIENCE).await.ok()?.watch();
        let span = Span { start: revision, ..Span::default() };
        stream.say(&workload::watch(&span, false, 0, false)).ok()?;
        while stream.hear().await.ok()?.filter(|told| !told.canceled)?.events.is_empty() {}
        Some(())
    };
    matches!(timeout(PATIENCE, heard).await, Ok(Some(())))
}
