//! A new cluster is restored from a snapshot.

use std::rc::Rc;

use norn_server::runtime::simulated::{self as world, Death};

use super::new_cluster::{Founding, has_all, read_all, start_member, written};
use super::{fail, is_due, visit};
use crate::cluster::backups;
use crate::cluster::grpc::Channel;
use crate::cluster::state::{State, state};
use crate::tracing::history::{Failure, Verdict};

/// Number added to the revisions of every second restored cluster.
const GAP: i64 = 1_000_000;

/// A new cluster is restored from the last snapshot that an operator saved during the faults. It has
/// the data of the snapshot, takes writes, and shows no older revision. Nothing is judged after this.
pub async fn restore_backup(state: &Rc<State>, visitor: usize) {
    let backup = state.backup.borrow().clone();
    let Some(backup) = backup.filter(|_| is_due(&state.options, 4, 3) && !state.is_over.get())
    else {
        return;
    };
    let is_followed = state.raft.borrow().lost_at.is_none();
    if !is_followed || state.options.machines() < backups::MEMBERS {
        return;
    }
    state.is_over.set(true);
    for host in 0..visitor {
        world::kill(host, Death::Process, 0);
    }
    let bump = if state.options.seed % 8 == 3 { GAP } else { 0 };
    if let Err(error) = backups::restore(state, &backup, bump.unsigned_abs()) {
        return fail("A saved snapshot can be restored.", error);
    }
    let founding = Founding::of_three(backups::TOKEN);
    (0..backups::MEMBERS).for_each(|host| start_member(state, host, founding, &[]));
    visit(visitor, move || async move {
        let Some(channel) = written(0, backups::TOKEN).await else { return };
        if let Err(failure) = compare(&channel, backup.revision, bump).await {
            self::state().fail(failure);
        }
    })
    .await;
}

/// Compares the keys of a restored cluster with those that the old one had at the revision of the snapshot.
async fn compare(channel: &Channel, saved: i64, bump: i64) -> Verdict {
    has_all(channel, saved, bump).await?;
    if bump > 0
        && let Ok(answer) = read_all(channel, saved).await
    {
        let detail = format!("{answer:?}, and the snapshot was raised by {bump}");
        return Err(Failure::new("After a restore no old revision is served.", detail));
    }
    Ok(())
}
