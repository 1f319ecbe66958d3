//! A rolling upgrade, with rollbacks: which program each machine runs.

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::fault::FaultKind;
use norn_harness::rng::Rng;
use norn_replica::Error;

use super::World;
use super::machines::{Role, address_of, node_at};
use crate::model::Release;

const WAITS_FOR_ALL: &str = "The version changes only once every member has the new program.";

impl World<'_> {
    /// Restarts one machine with another release.
    pub(super) fn deploy(&mut self, release: Release, mut rng: Rng) {
        let mut candidates = Vec::new();

        for (node, machine) in self.machines.iter_mut().enumerate() {
            match machine.role {
                Role::Unused => machine.release = release,
                Role::Removed { .. } => {}
                _ if machine.release != release => candidates.push(node),
                _ => {}
            }
        }
        if candidates.is_empty() {
            return;
        }

        let node = *rng.pick(&candidates);
        self.install(node, release);

        if rng.chance_permille(500) {
            self.request_stop(node);
        } else if self.machines[node].process.is_some() {
            self.crash(node, false, rng.heavy_tailed(100_000));
        }
    }

    fn install(&mut self, node: usize, release: Release) {
        let version = self.releases.version(release);

        self.machines[node].release = release;
        self.record_fault(FaultKind::Upgrade, Some(node), &format!("to version {version}"));
    }

    /// Gives every machine the newest program.
    pub(super) fn complete_deployment(&mut self) {
        let newest = self.releases.newest();

        for node in 0..self.machines.len() {
            self.machines[node].release = newest;

            if self.machines[node].process.as_ref().is_some_and(|own| own.release != newest) {
                self.install(node, newest);
                self.crash(node, false, 0);
            }
        }
    }

    pub(super) fn check_upgrade(&self) -> CheckResult {
        let members = self.operator.members().iter();
        let mut nodes = members.map(|member| node_at(&member.address));

        match nodes.find(|node| !self.machines[*node].has_run_newest) {
            Some(node) => Err(Failure::new(WAITS_FOR_ALL, format!("{} has not", address_of(node)))),
            None => Ok(()),
        }
    }

    /// A program that lacks the group's version stops, and the operator installs the new one.
    pub(super) fn on_old_program(&mut self, node: usize, error: &Error) -> CheckResult {
        let newest = self.releases.newest();

        // This member may be the first that applies the upgrade.
        if self.model.release() != newest {
            self.check_upgrade()?;
        }

        self.log(node, || error.to_string());
        self.install(node, newest);
        self.crash(node, false, 0);
        Ok(())
    }
}
