//! Snapshots between whole servers, with faults that are aimed at the transfer.
//!
//! A cluster under random faults seldom needs a snapshot, and its transfer ends within
//! milliseconds. An episode here begins with a member that needs one, because it lags or has lost
//! its store. The links are so slow that the transfer takes seconds, and each fault waits until a
//! drawn number of bytes has arrived. The model is the set of acknowledged keys.

mod environment;
mod faults;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use madsim::time::{sleep, timeout};
use norn_harness::rng::Rng;
use norn_harness::small_runs::{SmallRuns, Steps};
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Host};
use norn_storage::FileName;
use prost::Message;

use self::environment::{Observations, SlowLinks};
use crate::cluster_tier::channel::{Channel, Rpc};
use crate::cluster_tier::standalone::DISK_US;
use crate::cluster_tier::state::add_exact_machine;
use crate::cluster_tier::{members, standalone, traced};
use crate::components::protocols::{Check, run_episode};
use crate::machine::damage;
use crate::run_plan::options::Options;
use crate::run_plan::reductions::{COMPONENTS, KNOBS, SNAPSHOTS};
use crate::workload;

const INVARIANT: &str = "A member that needs a snapshot gets every key, whatever interrupts it.";

const MEMBERS: usize = 3;
const FAULTS_MAX: u64 = 3;
/// Of 256 knobs, so many are tiny. Only those make a store of this size travel as segments.
const TINY_KNOBS: u8 = 192;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A member may wait two minutes for a transfer to resume, and one for a source of its repair.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the episode of a seed, in a world of its own. Call it outside of a simulation.
pub(crate) fn run(options: &Options, runs: &mut SmallRuns) {
    // It is a component, but so short that the seeds with an overlap have it too.
    if !options.less.keeps_small_runs(COMPONENTS) || !options.less.keeps_small_runs(SNAPSHOTS) {
        return runs.skip(1);
    }

    let mut rng = options.rng_for("snapshots");
    let tiny_knobs = if options.less.off.contains(&KNOBS) { 0 } else { TINY_KNOBS };
    let knob_seed = rng.next();

    runs.run("snapshots", INVARIANT, |steps| {
        run_episode(options, INVARIANT, || async {
            let _knobs = norn_knobs::randomize(knob_seed, tiny_knobs);
            Episode::begin(rng.clone(), steps).run().await
        })
    });
}

struct Episode<'a> {
    rng: Rng,
    steps: &'a Steps,
    observations: Rc<RefCell<Observations>>,
    /// The machines whose process has exited, until they are restarted.
    exited: Arc<Mutex<Vec<Host>>>,
    /// Each key is written once, so a write without a response changes no other.
    acknowledged: BTreeMap<Bytes, Bytes>,
    write_count: usize,
    receiver: Host,
    /// One member must keep an intact store.
    has_damaged_sender: bool,
}

impl<'a> Episode<'a> {
    fn begin(mut rng: Rng, steps: &'a Steps) -> Episode<'a> {
        let observations = Rc::<RefCell<Observations>>::default();
        let exited = Arc::default();
        let environment =
            SlowLinks::new(rng.fork(1), Rc::clone(&observations), Arc::clone(&exited));
        traced::begin(environment, steps);

        for _ in 0..MEMBERS {
            add_exact_machine();
        }
        for host in 0..MEMBERS {
            start_member(host, &exited, steps);
        }
        spawn_local(supervise(Arc::clone(&exited), steps.clone()));

        Episode {
            rng,
            steps,
            observations,
            exited,
            acknowledged: BTreeMap::new(),
            write_count: 0,
            receiver: 0,
            has_damaged_sender: false,
        }
    }

    async fn run(mut self) -> Check {
        self.check_members().await?;
        self.receiver = (self.leader() + 1) % MEMBERS;
        self.need_snapshot().await;

        for _ in 0..self.rng.between(1, FAULTS_MAX) {
            if !self.steps.keeps_next(self.rng.state()) {
                continue;
            }

            if self.rng.chance_permille(300) {
                self.wait_for_installation().await;
            } else {
                self.wait_for_bytes().await;
            }
            self.inject_fault().await;
        }

        self.observations.borrow_mut().link_rate = None;
        self.observations.borrow_mut().slow_disk = None;
        self.check_members().await?;
        check_leftover_files().await?;

        // What the receiver has installed must be durable.
        if self.steps.keeps_next(self.rng.state()) {
            self.kill(self.receiver);
            self.start(self.receiver);
            self.check_members().await?;
        }
        Ok(())
    }

    /// The member that has led last.
    fn leader(&self) -> Host {
        self.observations.borrow().leader
    }

    fn kill(&mut self, host: Host) {
        let kind = *self.rng.pick(&[CrashKind::Process, CrashKind::Power]);

        self.exited.lock().expect("no panic while it is locked").retain(|other| *other != host);
        traced::kill(host, kind, self.rng.next(), self.steps);
    }

    fn start(&self, host: Host) {
        start_member(host, &self.exited, self.steps);
    }

    /// Restarts the receiver without the last writes, or without its store.
    async fn need_snapshot(&mut self) {
        let loses_store = self.rng.chance_permille(300);
        let receiver = self.receiver;
        let step = if loses_store { "lose the store" } else { "miss the next writes" };
        self.steps.record_action(step, Some(receiver));

        if loses_store {
            self.write_keys(30).await;
            self.kill(receiver);
            damage::remove_store(&world::disk_of(receiver));
        } else {
            self.kill(receiver);
            self.write_keys(30).await;
        }

        let link_rate = *self.rng.pick(&[4_000, 20_000]);
        self.observations.borrow_mut().link_rate = Some((receiver, link_rate));

        let disk_us = *self.rng.pick(&[DISK_US, 20 * DISK_US, 100 * DISK_US]);
        self.observations.borrow_mut().slow_disk = Some((receiver, disk_us));
        self.start(receiver);
    }

    /// Writes up to `count` keys. Stops at the first one that is not acknowledged.
    async fn write_keys(&mut self, count: usize) {
        let Ok(channel) = Channel::open(self.leader(), CALL_TIMEOUT).await else { return };

        for _ in 0..count {
            self.write_count += 1;
            let key = Bytes::from(format!("key-{}", self.write_count));
            let value = Bytes::from(vec![self.write_count as u8; *self.rng.pick(&[100, 1_500])]);

            let put = workload::put(&key, &value, 0);
            let request = channel.request::<()>(Rpc::of(Method::Put), &put);
            let Ok(Ok(())) = timeout(CALL_TIMEOUT, request).await else { return };

            self.acknowledged.insert(key, value);
        }
    }

    /// Waits until some more bytes have been sent to the receiver, which may be none.
    async fn wait_for_bytes(&mut self) {
        let store_bytes = self.acknowledged.values().map(Bytes::len).sum::<usize>() as u64;
        let sent_bytes = || self.observations.borrow().bytes_to_receiver;

        let goal = sent_bytes() + self.rng.between(0, store_bytes);
        let deadline = world::now() + CALL_TIMEOUT;
        while sent_bytes() < goal && world::now() < deadline {
            sleep(POLL_INTERVAL / 4).await;
        }

        // The bytes are counted when they enter the link.
        sleep(Duration::from_millis(self.rng.below(1_000))).await;
    }

    /// Waits until the receiver has a whole snapshot, and has not yet replaced its state.
    async fn wait_for_installation(&self) {
        let deadline = world::now() + 3 * CALL_TIMEOUT;

        while !self.observations.borrow().is_installing[self.receiver] && world::now() < deadline {
            sleep(POLL_INTERVAL / 10).await;
        }
    }

    /// Waits until each member serves a linearizable read, which must have the acknowledged keys.
    async fn check_members(&self) -> Check {
        let request =
            pb::RangeRequest { key: "key-".into(), range_end: "key.".into(), ..Default::default() };

        let deadline = world::now() + RECOVERY_TIMEOUT;
        for host in 0..MEMBERS {
            let response: pb::RangeResponse = loop {
                if let Some(response) = call(host, Method::Range, &request).await {
                    break response;
                }
                if world::now() > deadline {
                    let warnings = self.observations.borrow().last_warnings();
                    return Err(format!("n{} does not serve:\n{warnings}", host + 1));
                }
                sleep(POLL_INTERVAL * 3).await;
            };

            let stored: BTreeMap<_, _> =
                response.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect();
            let is_wrong = |(key, value): &(&Bytes, &Bytes)| stored.get(*key) != Some(value);

            if let Some((key, _)) = self.acknowledged.iter().find(is_wrong) {
                return Err(format!("n{} has {:?} for {key:?}", host + 1, stored.get(key)));
            }
        }
        Ok(())
    }
}

/// Waits until no member has a file of any transfer.
async fn check_leftover_files() -> Check {
    let is_of_transfer = |file: &FileName| {
        let name = file.base();
        name.starts_with("tmp") || name.starts_with("rev.") || name.ends_with(".snap.db")
    };

    let deadline = world::now() + RECOVERY_TIMEOUT;
    for host in 0..MEMBERS {
        let list = |dir| faults::files_in(&world::disk_of(host), &FileName::new(dir));
        let all_files = || [list("member"), list("member/snap")].concat();

        while let Some(file) = all_files().into_iter().find(is_of_transfer) {
            if world::now() > deadline {
                return Err(format!("n{} keeps {file}", host + 1));
            }
            sleep(POLL_INTERVAL * 5).await;
        }
    }
    Ok(())
}

/// Starts a member that retains few entries.
fn start_member(host: Host, exited: &Arc<Mutex<Vec<Host>>>, steps: &Steps) {
    let mut flags = standalone::flags(host, 0..MEMBERS);
    flags.extend(["--snapshot-count=5", "--snapshot-catchup-entries=2"].map(String::from));

    let exited = Arc::clone(exited);
    steps.start(host);
    world::start(host, &format!("n{host}"), move || async move {
        members::run_nornd(flags).await.expect("the flags are valid");
        exited.lock().expect("no panic while it is locked").push(host);
    });
}

/// Restarts the members that exit, as one may on a full disk or without a source for its repair.
async fn supervise(exited: Arc<Mutex<Vec<Host>>>, steps: Steps) {
    loop {
        sleep(POLL_INTERVAL * 5).await;

        let hosts = std::mem::take(&mut *exited.lock().expect("no panic while it is locked"));
        for host in hosts {
            traced::kill(host, CrashKind::Process, 0, &steps);
            start_member(host, &exited, &steps);
        }
    }
}

async fn call<R: Message + Default>(
    host: Host,
    method: Method,
    request: &impl Message,
) -> Option<R> {
    let call =
        async { Channel::open(host, CALL_TIMEOUT).await?.request(Rpc::of(method), request).await };

    timeout(CALL_TIMEOUT, call).await.ok()?.ok()
}
