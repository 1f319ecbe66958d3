//! Faults and a continuously writing client while an operator builds a new cluster. Members crash,
//! even during startup, and links are cut.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::network::Network;
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use prost::Message;

use super::POLL_INTERVAL;
use super::new_cluster::{
    NEW_INCARNATION, check_writable, read_all, start_member, unexpected_exit_failure,
};
use crate::cluster_tier::channel::Channel;
use crate::cluster_tier::members;
use crate::cluster_tier::state::{Event, state};
use crate::workload;

/// Faults after each step of the operator. They end, so that the step can succeed.
const FAULTS_PER_STEP: u32 = 3;
/// The last sync of a startup at which the power may fail. If the startup has fewer, it fails soon
/// after.
const START_SYNCS_MAX: u64 = 24;
/// The client's timeout before it tries another member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct RebuildFaults {
    /// Command lines of the new members, by machine.
    members: RefCell<BTreeMap<usize, Vec<String>>>,
    faults_left: Cell<u32>,
    /// The machine whose starts are all interrupted, and the sync at which the next one is.
    interrupted: Cell<Option<(usize, u64)>>,
    /// Keys whose writes were acknowledged, with their revisions.
    acknowledged: RefCell<Vec<(Bytes, i64)>>,
}

impl RebuildFaults {
    pub(super) fn begin(rng: &mut Rng) -> Rc<RebuildFaults> {
        let faults = Rc::<RebuildFaults>::default();
        spawn_local(Rc::clone(&faults).supervise(rng.fork(1)));
        spawn_local(Rc::clone(&faults).write(rng.fork(2)));
        faults
    }

    /// Keeps a member running with this command line from now on.
    pub(super) fn run(&self, host: usize, args: Vec<String>) {
        self.members.borrow_mut().insert(host, args);
        if !state().options.profile.is_fault_free() {
            self.faults_left.set(FAULTS_PER_STEP);
        }
    }

    /// Cuts a machine's power during one startup after another, a little later each time.
    pub(super) fn interrupt_starts(&self, host: usize) {
        if !state().options.profile.is_fault_free() {
            self.interrupted.set(Some((host, 1)));
        }
    }

    /// Checks that every member takes writes, and has all that were acknowledged.
    pub(super) async fn check(&self) -> CheckResult {
        for host in self.hosts() {
            check_writable(host, "at last").await?;
            let acknowledged = self.acknowledged.borrow().clone();
            let all = read_all(host, 0).await?.unwrap_or_default().kvs;
            for (key, revision) in acknowledged {
                let found = all.iter().find(|kv| kv.key == key);
                if found.is_none_or(|kv| (kv.mod_revision, kv.version) != (revision, 1)) {
                    let invariant = "A new cluster keeps its acknowledged writes.";
                    let detail =
                        format!("n{}: {key:?} of revision {revision}: {found:?}", host + 1);
                    return Err(Failure::new(invariant, detail));
                }
            }
        }
        Ok(())
    }

    fn hosts(&self) -> Vec<usize> {
        self.members.borrow().keys().copied().collect()
    }

    /// Draws whether a fault occurs now, and counts it against those of this step.
    fn should_inject(&self, rng: &mut Rng, permille: u64) -> bool {
        let faults_left = self.faults_left.get();
        if faults_left == 0 || !rng.chance_permille(permille) {
            return false;
        }

        self.faults_left.set(faults_left - 1);
        true
    }

    /// Causes the faults, and starts members again, as systemd does.
    async fn supervise(self: Rc<RebuildFaults>, mut rng: Rng) {
        let state = state();
        loop {
            madsim::time::sleep(POLL_INTERVAL).await;

            for event in state.events.take() {
                let Event::Ended { host, incarnation: NEW_INCARNATION, how } = event else {
                    continue;
                };
                // A joining member exits if it cannot reach the others.
                let joins =
                    self.members.borrow()[&host].iter().any(|arg| arg.ends_with("=existing"));
                if !joins && !world::disk_of(host).is_frozen() {
                    return state.fail(unexpected_exit_failure(host, how));
                }
                crash(host, CrashKind::Power, &mut rng);
            }

            for (&host, args) in &*self.members.borrow() {
                if !world::is_running(host) {
                    self.arm_power_loss_at_start(host, &mut rng);
                    start_member(host, args.clone());
                } else if world::disk_of(host).is_frozen() {
                    crash(host, CrashKind::Power, &mut rng);
                } else if self.should_inject(&mut rng, 100) {
                    let kind = members::crash_kind(rng.chance_permille(700));
                    crash(host, kind, &mut rng);
                } else if self.should_inject(&mut rng, 30) {
                    let machines = state.options.machines();
                    let links = Network::draw_partition(&mut rng, machines, Some(host));
                    members::partition(&state, links, rng.between(100_000, 2_000_000));
                }
            }
        }
    }

    /// Lets the power fail at a sync of the next start: always on the interrupted machine, and
    /// sometimes on the others.
    fn arm_power_loss_at_start(&self, host: usize, rng: &mut Rng) {
        if let Some((interrupted, sync)) = self.interrupted.get()
            && interrupted == host
        {
            world::disk_of(host).freeze_at_sync(sync);
            let next = sync + rng.between(1, 2);
            self.interrupted.set((next <= START_SYNCS_MAX).then_some((host, next)));
        } else if self.should_inject(rng, 400) {
            world::disk_of(host).freeze_at_sync(rng.between(1, START_SYNCS_MAX));
        }
    }

    /// Writes one key after the other, each of them once, at any new member.
    async fn write(self: Rc<RebuildFaults>, mut rng: Rng) {
        for number in 0..=u64::MAX {
            madsim::time::sleep(POLL_INTERVAL).await;
            let hosts = self.hosts();
            let key = Bytes::from(format!("new/{number}"));
            let put = workload::put(&key, &key, 0).encode_to_vec().into();
            if !hosts.is_empty()
                && let Ok(channel) = Channel::open(*rng.pick(&hosts), REQUEST_TIMEOUT).await
                && let Ok(response) = channel.call(Method::Put, put, REQUEST_TIMEOUT, false).await
            {
                let header = pb::PutResponse::decode(response).expect("a put response").header;
                self.acknowledged.borrow_mut().push((key, header.unwrap_or_default().revision));
            }
        }
    }
}

/// Kills a machine's process, and discards any exit that it has just reported, which must not count
/// for the next one.
pub(super) fn crash(host: usize, death: CrashKind, rng: &mut Rng) {
    let is_its_end = |event: &Event| matches!(event, Event::Ended { host: of, .. } if *of == host);
    state().events.borrow_mut().retain(|event| !is_its_end(event));
    state().record(EventKind::Crash { node: host, power: death == CrashKind::Power });
    world::kill(host, death, rng.next());
}
