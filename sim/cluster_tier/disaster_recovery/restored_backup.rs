//! A new cluster is restored from a snapshot.

use std::rc::Rc;
use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_server::platform::runtime::simulated::CrashKind;
use norn_server::platform::runtime::time::timeout;

use super::REQUEST_TIMEOUT;
use super::new_cluster::{
    InitialCluster, abandon_old_cluster, check_matches_old_cluster, read_all,
};
use super::rebuild_faults::{RebuildFaults, crash};
use crate::cluster_tier::backups;
use crate::cluster_tier::channel::Channel;
use crate::cluster_tier::state::{Backup, State};
use crate::event_log::watch_history::WatchHistory;
use crate::run_plan::focus::Focus;
use crate::workload::{self, WatchOptions};

/// The revision bump of every second restored cluster.
const REVISION_BUMP: i64 = 1_000_000;

/// Restores a new cluster from the last snapshot saved during the fault phase. It must have the
/// snapshot's data, accept writes, and serve no older revision. Nothing is checked after this.
pub(super) async fn restore_backup(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    let backup = state.backup.borrow().clone();
    let is_wanted = state.options.has_part("restore", 1, &[Focus::Membership, Focus::Storage]);
    let Some(backup) = backup.filter(|_| is_wanted) else {
        return;
    };
    let is_followed = state.raft.borrow().lost_at.is_none();
    if !is_followed || state.options.machines() < backups::MEMBERS {
        return;
    }

    abandon_old_cluster(state, rng, client_host);
    if let Err(failure) = restore(state, rng, &backup).await {
        state.fail(failure);
    }
}

/// Restores one machine after the other. Old members still run on the others meanwhile.
async fn restore(state: &State, rng: &mut Rng, backup: &Backup) -> CheckResult {
    let faults = RebuildFaults::begin(rng);
    let saved = backup.revision;
    faults.interrupt_starts(rng.below(backups::MEMBERS as u64) as usize);
    let bump = *rng.pick(&[0, REVISION_BUMP]);
    let has_kubeadm_flags = rng.chance_permille(750);

    for host in 0..backups::MEMBERS {
        crash(host, CrashKind::Process, rng);
        backups::restore(state, backup, host, bump.unsigned_abs())
            .map_err(|error| Failure::new("A saved snapshot can be restored.", error))?;

        let all = InitialCluster::three_members(backups::TOKEN);
        // kubeadm lists only the members that have joined before.
        let joined = InitialCluster { hosts: &all.hosts[..=host], is_joined: host > 0, ..all };
        let cluster = if has_kubeadm_flags { joined } else { all };
        faults.run(host, cluster.command_line(host));
        madsim::time::sleep(Duration::from_millis(rng.below(2_000))).await;
    }

    for host in 0..backups::MEMBERS {
        let restored = read_all(host, saved + bump).await?.unwrap_or_default();
        check_matches_old_cluster(host, saved, &restored)?;

        if bump > 0
            && (read_all(host, saved).await?.is_some() || watch_delivers_events(host, saved).await)
        {
            let detail = format!("n{}: revision {saved}, which was raised by {bump}", host + 1);
            return Err(Failure::new("After a restore no old revision is served.", detail));
        }
    }
    faults.check().await
}

/// Whether a watch from this revision gets events. A broken connection counts as no.
async fn watch_delivers_events(host: usize, revision: i64) -> bool {
    let first_event = async {
        let mut stream = Channel::open(host, REQUEST_TIMEOUT).await.ok()?.watch();
        let span = WatchHistory { start: revision, ..WatchHistory::default() };
        stream.send(&workload::watch(&span, WatchOptions::WITH_PREVIOUS));
        while stream.recv().await.ok()?.filter(|response| !response.canceled)?.events.is_empty() {}
        Some(())
    };
    matches!(timeout(REQUEST_TIMEOUT, first_event).await, Ok(Some(())))
}
