//! Replaces the state with a received snapshot.

use norn_storage::Disk;

use super::Node;
use crate::auth::Affected;
use crate::error::boot::BootError;
use crate::input::NodeEvent;
use crate::log::writes::PendingInstall;
use crate::snapshot::replace;
use crate::state::terms::Terms;

impl Node {
    /// Whether the host must call [`Node::install`] before anything else.
    pub(crate) fn wants_install(&self) -> bool {
        let work = &self.log.work;
        let is_idle = work.is_idle();
        let is_ready = work.install.as_ref().is_some_and(|install| install.is_ready);
        is_ready && is_idle && !self.turn.is_failed
    }

    /// Replaces the state with a received snapshot. Blocks briefly, or for the whole import if the
    /// disk has no space for two states.
    pub fn install(&mut self, disk: &mut dyn Disk) {
        assert!(self.wants_install(), "nothing to install, or the disk is busy");
        let install = self.log.work.install.take().expect("an install is wanted");
        self.has_new_input = true;

        self.calls.proposals.on_snapshot(&mut self.turn, install.snapshot.term);
        if let Err(error) = self.try_install(disk, install) {
            self.turn.fail(&format!("snapshot: {error}"));
        }
    }

    /// Takes a measurement of the disk.
    pub(super) fn on_free_space(&mut self, free: u64) {
        let Node { turn, log, state, health, tasks, .. } = self;

        tasks.reclaim.set_free_space(state, free);
        health.space.on_free_space(turn, log, state, free);
    }

    /// Swaps in the snapshot's state, resets the subsystems that used the old state, and lets raft
    /// continue. After an error the node must stop.
    fn try_install(
        &mut self,
        disk: &mut dyn Disk,
        install: PendingInstall,
    ) -> Result<(), BootError> {
        let Node { turn, log, state, snapshots, tasks, membership, .. } = self;

        let (revisions, new) =
            snapshots.install(turn, disk, &state.backend, &state.terms, &install)?;
        tasks.on_state_replaced(&revisions, new.scanned_bytes);

        log.work.has_applied = false;

        // The next bulk batch was meant for the old revision log.
        let discarded = log.work.next_bulk.discard(&turn.config.wal_dir);
        snapshots.received.repeat_removals(&mut log.work, discarded);
        snapshots.exports.restart(turn, &mut log.work);
        self.calls.hashes.restart();

        self.watchers.advance_synced(state.store.current());
        state.replace(revisions, new);
        state.log_id.inherit(&install.snapshot.data);
        state.terms = Terms::of_snapshot(&install.snapshot);
        membership.serve_clients(turn, state);

        self.health.is_contradicted = false;
        self.watchers.reset();
        let header = state.header();
        self.watchers.end_revoked(&mut state.auth, Affected::All, &header);

        log.work.recreate_identity();
        turn.emit(NodeEvent::MembersChanged);

        turn.info(
            "applied snapshot",
            vec![
                ("snapshot-index", install.snapshot.index.to_string()),
                ("snapshot-term", install.snapshot.term.to_string()),
            ],
        );

        replace::remove_old(&turn.config, disk, &mut log.work)?;
        snapshots.received.remove_stale(&mut log.work, state.applied);

        for response in install.for_raft {
            log.step_self(turn, response);
        }
        Ok(())
    }
}
