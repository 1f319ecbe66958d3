//! A simulated world of machines in one thread, on madsim's executor. Each machine has an address,
//! a clock and a disk, and runs at most one process at a time. The [`Environment`] decides what
//! happens to them.
//!
//! madsim provides the executor, which runs ready tasks in a seeded order, and the true time. It
//! also intercepts the libc calls that return hash seeds and times. Machines, connections and disks
//! are our own, because madsim's are unrealistic: its connections learn of a dead peer at once,
//! even across partitions; its network refuses connections instead of letting them time out; and
//! its nodes share one clock.
//!
//! A process is a madsim node, and each start creates a new one. Destructors of a killed process
//! run late but harmlessly: its connections were closed when it was killed, and its disk handle
//! belongs to an earlier start.

mod address;
mod clock;
mod connection;
mod corruption;
pub mod disk;
pub mod load;
pub mod net;
pub mod signal;
pub mod time;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

pub use clock::Clock;
pub use corruption::Corruption;
use madsim::task::NodeId;
use norn_node::{Config, HostEvent, Node, NodeInput, NodeOutput};
use norn_raft::Message;
use norn_storage::{Completion, MemDisk};

pub mod task {
    use std::future::Future;
    use std::pin::Pin;

    pub use madsim::task::{JoinHandle, yield_now};

    /// Starts a task. It is boxed as in the real runtime, so there is less to compile.
    pub fn spawn_local<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        let task: Pin<Box<dyn Future<Output = T>>> = Box::pin(task);
        madsim::task::spawn_local(task)
    }
}

/// `select!` that polls its branches in their order. tokio's own choice is random, and no seed
/// controls it.
macro_rules! select {
    ($($branches:tt)*) => { ::tokio::select! { biased; $($branches)* } };
}
pub(crate) use select;

/// A machine, by its index in the world.
pub type Host = usize;

/// The source of all random decisions in a simulation, and the observer of its events.
pub trait Environment {
    /// Latency of one segment on a link.
    fn link_delay(&mut self, from: Host, to: Host) -> Duration;
    /// Bandwidth of one connection on a link, in bytes per second. `None` means unlimited.
    fn link_rate(&mut self, _from: Host, _to: Host) -> Option<u64> {
        None
    }
    /// Size of a small socket buffer, which causes short writes. `None` for a large one.
    fn link_buffer(&mut self, _from: Host, _to: Host) -> Option<usize> {
        None
    }
    /// Looks up a host name for a machine. Returns how long that takes, and the machine that the
    /// record names, if there is one.
    fn resolve(&mut self, _from: Host, _name: &str) -> (Duration, Option<Host>) {
        (Duration::ZERO, None)
    }
    /// The hash that a member reports for its data, whose true hash is `hash`.
    fn reported_hash(&mut self, _host: Host, hash: u32) -> u32 {
        hash
    }
    /// Time from the repair of a link until held data is retransmitted.
    fn resend_delay(&mut self) -> Duration;
    /// Time that a batch takes on the disk.
    fn disk_delay(&mut self, host: Host) -> Duration;
    /// Reports that the disk failed during a write that is not the node's. A node that writes
    /// nothing itself would never notice.
    fn on_disk_failure(&mut self, host: Host);
    /// The seed of a process that starts.
    fn seed(&mut self, host: Host) -> u64;
    /// Changes the limits of a node that starts.
    fn adjust_config(&mut self, config: Config) -> Config;
    /// Observes the node after each turn.
    fn on_turn(&mut self, host: Host, node: &Node);
    /// Observes a log line of a process.
    fn on_log_line(&mut self, host: Host, line: &str);
    /// Observes data being sent.
    fn on_data_sent(&mut self, from: Host, to: Host, data: &[u8]);
    /// Reports that data was corrupted in transit.
    fn on_data_corrupted(&mut self, from: Host, to: Host);
    /// Reports that a reader kept reading after corrupt data as if it were valid.
    fn on_corruption_accepted(&mut self, from: Host, to: Host);
    /// Observes the inputs that a node is about to handle.
    fn on_inputs(&mut self, _host: Host, _inputs: &[NodeInput]) {}
    /// Observes an output of a node, during its turn.
    fn on_output(&mut self, _host: Host, _output: &NodeOutput) {}
    /// Observes a completion that a node gets from its disk, during its turn.
    fn on_disk_completion(&mut self, _host: Host, _completion: &Completion) {}
    /// Observes the messages that a node sends to other members.
    fn on_messages(&mut self, host: Host, messages: &[Message]);
}

struct Machine {
    clock: Clock,
    disk: MemDisk,
    /// The number of volumes that were mounted while a process may have run.
    mounts: u64,
    is_powered: bool,
    process: Option<NodeId>,
    shutdown_signal: signal::PendingSignal,
}

struct World {
    fate: Box<dyn Environment>,
    machines: Vec<Machine>,
    /// Processes by madsim node, including those that have ended.
    processes: BTreeMap<NodeId, Host>,
    net: net::Net,
}

thread_local! {
    static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
}

/// # Panics
/// There is no world on this thread, because no simulation started the caller.
fn with_world<T>(act: impl FnOnce(&mut World) -> T) -> T {
    WORLD.with_borrow_mut(|world| act(world.as_mut().expect("a world was made")))
}

/// Like [`with_world`], for destructors, which may run after the world has ended.
fn with_world_if_any(act: impl FnOnce(&mut World)) {
    let _ = WORLD.try_with(|world| {
        if let Ok(mut world) = world.try_borrow_mut()
            && let Some(world) = world.as_mut()
        {
            act(world);
        }
    });
}

/// The true time since the beginning of the simulation.
pub fn now() -> Duration {
    madsim::time::TimeHandle::try_current().map_or(Duration::ZERO, |time| time.elapsed())
}

/// The machine of the current task. `None`: the task belongs to the simulation itself.
pub(crate) fn current_host() -> Option<Host> {
    let node = madsim::plugin::node();
    with_world(|world| world.processes.get(&node).copied())
}

/// Makes an empty world on this thread. It replaces the one before.
pub fn begin(env: Box<dyn Environment>) {
    let world = World {
        fate: env,
        machines: Vec::new(),
        processes: BTreeMap::new(),
        net: net::Net::default(),
    };
    WORLD.set(Some(world));
}

/// Ends the world and returns its [`Environment`].
pub fn end() -> Option<Box<dyn Environment>> {
    WORLD.take().map(|world| world.fate)
}

/// Adds a machine. Its address is [`net::address`].
pub fn add_machine(clock: Clock) -> Host {
    with_world(|world| {
        world.machines.push(Machine {
            clock,
            disk: MemDisk::new(),
            mounts: 0,
            is_powered: true,
            process: None,
            shutdown_signal: signal::PendingSignal::default(),
        });
        world.machines.len() - 1
    })
}

/// Starts a process on a machine, powering it on if necessary.
pub fn start<F>(host: Host, name: &str, program: impl FnOnce() -> F + Send + 'static)
where
    F: Future<Output = ()> + 'static,
{
    let node = madsim::runtime::Handle::current().create_node().name(name).build();
    with_world(|world| {
        let machine = &mut world.machines[host];
        assert!(machine.process.is_none(), "one process at a time");
        machine.process = Some(node.id());
        machine.is_powered = true;
        machine.shutdown_signal = signal::PendingSignal::default();
        world.processes.insert(node.id(), host);
    });

    node.spawn(async move {
        // The program lives only on this thread, but madsim's nodes accept only what could move to
        // another one.
        let _ = madsim::task::spawn_local(program()).await;
    });
}

/// How a process is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// The process is killed. Its machine closes its connections, and keeps everything it wrote.
    Process,
    /// The machine loses power, without notifying its peers. `seed` decides how much unsynced data
    /// survives.
    Power,
}

/// Kills the process of a machine immediately.
pub fn kill(host: Host, kind: CrashKind, seed: u64) {
    let node = with_world(|world| {
        world.net.on_process_end(host, kind == CrashKind::Process, world.fate.as_mut());
        let machine = &mut world.machines[host];
        machine.is_powered = kind == CrashKind::Process;
        match kind {
            CrashKind::Process => machine.disk.kill(seed),
            CrashKind::Power => machine.disk.crash(seed),
        }
        machine.process.take()
    });

    if let Some(node) = node {
        madsim::runtime::Handle::current().kill(node);
    }
}

/// Pauses all tasks of a machine's process. Time keeps advancing.
pub fn pause(host: Host) {
    if let Some(node) = with_world(|world| world.machines[host].process) {
        madsim::runtime::Handle::current().pause(node);
    }
}

pub fn resume(host: Host) {
    if let Some(node) = with_world(|world| world.machines[host].process) {
        madsim::runtime::Handle::current().resume(node);
    }
}

/// Sends SIGTERM to a process.
pub fn terminate(host: Host) {
    with_world(|world| world.machines[host].shutdown_signal.raise());
}

pub fn is_running(host: Host) -> bool {
    with_world(|world| world.machines[host].process.is_some())
}

/// Returns the machine's disk, so that it can be made to fail.
pub fn disk_of(host: Host) -> MemDisk {
    with_world(|world| world.machines[host].disk.clone())
}

/// Replaces the disk of a machine by an empty one. The machine must have no process.
pub fn replace_disk(host: Host) {
    install_disk(host, MemDisk::new());
}

/// Gives a machine another disk. The machine must have no process.
pub fn install_disk(host: Host, disk: MemDisk) {
    with_world(|world| {
        let machine = &mut world.machines[host];
        assert!(machine.process.is_none(), "a process of machine {host} uses its disk");
        machine.disk = disk;
    });
}

/// Mounts a volume on a machine's data directory, and returns the disk that it hides. A process
/// keeps the files that it has open there.
pub fn mount_volume(host: Host, volume: MemDisk) -> MemDisk {
    with_world(|world| {
        let machine = &mut world.machines[host];
        machine.mounts += 1;
        std::mem::replace(&mut machine.disk, volume)
    })
}

/// Moves a machine's clock forward.
pub fn jump_clock(host: Host, by: Duration) {
    let at = now();
    with_world(|world| world.machines[host].clock.jump(at, by));
}

/// Sets a machine's wall clock back. Its monotonic clock is unaffected.
pub fn set_wall_clock_back(host: Host, by: Duration) {
    with_world(|world| world.machines[host].clock.set_back(by));
}

/// Changes the rate of a machine's clock. `ppm` is how much it is too fast, in parts per million.
pub fn set_clock_rate(host: Host, ppm: i64) {
    let at = now();
    with_world(|world| world.machines[host].clock.set_rate(at, ppm));
}

/// Cuts links. Each leads from one machine to another, in one direction.
pub fn cut(links: impl IntoIterator<Item = (Host, Host)>) {
    with_world(|world| world.net.cut(links));
}

/// Resets the connections between these pairs of machines, and refuses new ones, as a firewall may.
pub fn reject(links: impl IntoIterator<Item = (Host, Host)>) {
    with_world(|world| links.into_iter().for_each(|(a, b)| world.net.reject(a, b)));
}

/// Keeps other machines from connecting to this one, as NAT does. Its own connections work, and so
/// do those of the simulation's clients. `None` ends that.
pub fn hide(host: Host, hiding: Option<net::Hiding>) {
    with_world(|world| match hiding {
        Some(hiding) => world.net.hidden.insert(host, hiding),
        None => world.net.hidden.remove(&host),
    });
}

/// Repairs all links.
pub fn heal_links() {
    with_world(|world| world.net.heal(world.fate.as_mut()));
}

/// Corrupts the next data from one machine to another, at a position where the reader can detect
/// it. `None` cancels that.
pub fn corrupt_next(from: Host, to: Host, corruption: Option<Corruption>) {
    with_world(|world| world.net.corrupt_next(from, to, corruption));
}

/// Makes the present connections between two machines deliver nothing more, as when a firewall has
/// lost its state. New ones work.
pub fn silence_connections(a: Host, b: Host) {
    with_world(|world| world.net.silence_between(a, b));
}

/// Breaks all connections between two machines.
pub fn reset_connections(a: Host, b: Host) {
    with_world(|world| world.net.reset_between(a, b));
}

/// Fails, because the simulation starts programs itself.
///
/// # Errors
/// Always: this build does not run on real machines.
pub(crate) fn block_on<F: Future>(_: F) -> std::io::Result<F::Output> {
    Err(std::io::Error::other("built for the simulation (--cfg madsim): norn-sim runs this"))
}

pub fn seed() -> u64 {
    let host = current_host();
    with_world(|world| host.map_or(1, |host| world.fate.seed(host)))
}

/// Random bytes for secrets. They are predictable from the simulation's seed.
pub(crate) fn secure_random() -> [u8; 16] {
    (u128::from(seed()) << 64 | u128::from(seed())).to_be_bytes()
}

pub(crate) async fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// Calls `poll` at this interval until it returns false, in a task instead of a thread.
pub(crate) fn poll_in_background(
    _: &str,
    interval: Duration,
    mut poll: impl FnMut() -> bool + 'static,
) -> std::io::Result<()> {
    task::spawn_local(async move {
        while poll() {
            time::sleep(interval).await;
        }
    });
    Ok(())
}

pub(crate) async fn run_on_helper<T>(work: impl Future<Output = T>) -> T {
    work.await
}

/// `/proc` describes the simulator, and differs between two runs of one seed.
pub(crate) const HAS_PROCFS: bool = false;

/// The memory of a simulated machine.
pub(crate) fn memory_limit() -> Option<u64> {
    Some(4 << 30)
}

/// Does nothing, because simulated machines do not swap.
pub(crate) fn lock_all_memory() -> std::io::Result<()> {
    Ok(())
}

/// The log output of the current machine.
pub fn stderr() -> HostLog {
    HostLog(current_host())
}

pub struct HostLog(Option<Host>);

impl std::io::Write for HostLog {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        if let Some(host) = self.0 {
            let text = String::from_utf8_lossy(line);
            with_world(|world| world.fate.on_log_line(host, text.trim_end()));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

pub(crate) fn adjust_config(config: Config) -> Config {
    with_world(|world| world.fate.adjust_config(config))
}

pub(crate) fn observe_turn_inputs(inputs: &[NodeInput]) {
    if let Some(host) = current_host() {
        with_world(|world| world.fate.on_inputs(host, inputs));
    }
}

pub(crate) fn observe_host_event(event: &HostEvent<'_>) {
    let Some(host) = current_host() else { return };
    with_world(|world| match event {
        HostEvent::Output(output) => world.fate.on_output(host, output),
        HostEvent::DiskCompleted(completion) => world.fate.on_disk_completion(host, completion),
        _ => {}
    });
}

/// The hash that this member compares with its peers'.
pub(crate) fn reported_hash(hash: u32) -> u32 {
    current_host().map_or(hash, |host| with_world(|world| world.fate.reported_hash(host, hash)))
}

pub(crate) fn observe_messages(messages: &[Message]) {
    if let Some(host) = current_host() {
        with_world(|world| world.fate.on_messages(host, messages));
    }
}

pub(crate) fn observe_turn(node: &Node) {
    if let Some(host) = current_host() {
        with_world(|world| world.fate.on_turn(host, node));
    }
}
