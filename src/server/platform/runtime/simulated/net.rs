//! Connections between simulated machines. Bytes arrive in order and with delay, and connections
//! end as with TCP.
//!
//! - A cut link holds everything sent over it, including FINs and resets. After its repair they
//!   arrive with the next retransmission. Machines only notice a cut by the silence.
//! - Connecting takes a round trip. Over a cut link, or to a machine without power, it waits and
//!   tries again.
//! - A link that rejects resets its connections, and refuses new ones in both directions.
//! - Data for a port without a listener, or for an end that is gone, triggers a reset.
//! - A machine that loses power sends nothing. Its peers notice that when they send something after
//!   it is back.
//! - The number of bytes that were written and not read is limited. At the limit, writers wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use madsim::task::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub use super::address::address;
use super::address::{host_at, lookup};
use super::connection::{Connection, Direction, Segment, Side, wake};
use super::corruption::Corruption;
use super::time::WakeTimer;
use super::{Environment, Host, current_host, now, with_world, with_world_if_any};

/// Bytes per direction that were written and not read.
const WINDOW_BYTES: usize = 256 << 10;
/// Number of segments read after corrupt data from which the reader must have accepted it. Fewer
/// may already have been buffered.
const CORRUPTION_ACCEPTED_AFTER: u64 = 64;
/// Interval between connection attempts without a response.
const CONNECT_RETRY: Duration = Duration::from_secs(1);
/// The simulation itself, as a machine whose links are never cut.
const SIMULATOR_HOST: Host = usize::MAX;

#[derive(Debug)]
struct ListenQueue {
    node: NodeId,
    backlog: VecDeque<(u64, SocketAddr)>,
    waker: Option<Waker>,
}

/// What happens to another machine's attempt to connect to a hidden one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hiding {
    Refuses,
    Drops,
}

#[derive(Debug, Default)]
pub(super) struct Net {
    connections: BTreeMap<u64, Connection>,
    listening: BTreeMap<SocketAddr, ListenQueue>,
    cut: BTreeSet<(Host, Host)>,
    rejecting: BTreeSet<(Host, Host)>,
    pub(super) hidden: BTreeMap<Host, Hiding>,
    /// Pending corruption per link. It waits for data in which the reader can detect it.
    pending_corruption: BTreeMap<(Host, Host), Corruption>,
    opened: u64,
}

impl Net {
    fn is_cut(&self, from: Host, to: Host) -> bool {
        self.cut.contains(&(from, to))
    }

    pub(super) fn cut(&mut self, links: impl IntoIterator<Item = (Host, Host)>) {
        self.cut.extend(links);
    }

    pub(super) fn reject(&mut self, a: Host, b: Host) {
        self.rejecting.extend([(a, b), (b, a)]);
        self.reset_between(a, b);
    }

    pub(super) fn heal(&mut self, env: &mut dyn Environment) {
        self.rejecting.clear();
        self.cut.clear();
        for connection in self.connections.values_mut() {
            for direction in &mut connection.directions {
                let is_held = direction.segments.iter().any(|(arrival, _)| arrival.is_none());
                if !is_held || direction.is_silent {
                    continue;
                }

                let delay = env.resend_delay() + env.link_delay(direction.from, direction.to);
                let arrival = (now() + delay).max(direction.last_arrival);
                direction.last_arrival = arrival;
                for (at, _) in &mut direction.segments {
                    at.get_or_insert(arrival);
                }
                wake(&mut direction.reader);
            }
        }
    }

    pub(super) fn corrupt_next(&mut self, from: Host, to: Host, corruption: Option<Corruption>) {
        match corruption {
            Some(corruption) => self.pending_corruption.insert((from, to), corruption),
            None => self.pending_corruption.remove(&(from, to)),
        };
    }

    pub(super) fn reset_between(&mut self, a: Host, b: Host) {
        self.directions_between(a, b).for_each(Direction::reset);
    }

    pub(super) fn silence_between(&mut self, a: Host, b: Host) {
        self.directions_between(a, b).for_each(|direction| direction.is_silent = true);
    }

    fn directions_between(&mut self, a: Host, b: Host) -> impl Iterator<Item = &mut Direction> {
        let all = self.connections.values_mut().flat_map(|connection| &mut connection.directions);
        all.filter(move |direction| [(a, b), (b, a)].contains(&(direction.from, direction.to)))
    }

    /// Handles the end of a machine's process. With `closes_sockets`, the machine closes the
    /// connections; otherwise it has lost power.
    pub(super) fn on_process_end(
        &mut self,
        host: Host,
        closes_sockets: bool,
        env: &mut dyn Environment,
    ) {
        let ids: Vec<u64> = self.connections.keys().copied().collect();
        for id in ids {
            for side in 0..2 {
                let connection = &mut self.connections.get_mut(&id).expect("only closed below");
                let is_ours = connection.directions[side].from == host;
                if !is_ours || connection.sides[side] != Side::Open {
                    continue;
                }
                if closes_sockets {
                    self.close(id, side, env);
                } else {
                    connection.sides[side] = Side::Lost;
                }
                if !self.connections.contains_key(&id) {
                    break;
                }
            }
        }

        self.listening.retain(|address, _| host_at(*address) != Some(host));
    }

    fn send(&mut self, id: u64, side: usize, env: &mut dyn Environment, segment: Segment) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let link = (connection.directions[side].from, connection.directions[side].to);
        let is_cut = self.cut.contains(&link);

        if let Segment::Data(data) = &segment
            && let Some(corruption) = self.pending_corruption.get(&link)
            && connection.push_corrupted(side, is_cut, env, *corruption, data)
        {
            self.pending_corruption.remove(&link);
            return env.on_data_corrupted(link.0, link.1);
        }

        connection.push(side, is_cut, env, segment);
    }

    /// Closes one side. The other side gets an end, or a reset if this side has unread data.
    fn close(&mut self, id: u64, side: usize, env: &mut dyn Environment) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.sides[side] != Side::Open {
            return;
        }

        connection.sides[side] = Side::Closed;
        let has_unread = connection.directions[1 - side].bytes > 0;
        let is_over = connection.sides[1 - side] != Side::Open;
        if is_over {
            self.connections.remove(&id);
        } else {
            self.send(id, side, env, if has_unread { Segment::Reset } else { Segment::End });
        }
    }

    fn open(&mut self, from: (Host, SocketAddr), to: SocketAddr) -> Option<u64> {
        let listening = self.listening.get_mut(&to)?;
        let host = host_at(to)?;

        self.opened += 1;
        self.connections.insert(self.opened, Connection::new(from.0, host));
        listening.backlog.push_back((self.opened, from.1));
        wake(&mut listening.waker);
        Some(self.opened)
    }
}

/// A port that accepts connections.
#[derive(Debug)]
pub(crate) struct Listener {
    address: SocketAddr,
    node: NodeId,
}

impl Listener {
    /// # Errors
    /// The port is taken.
    pub(crate) async fn bind(target: &str) -> io::Result<Listener> {
        Listener::bind_with_reuse(target, false).await
    }

    /// Like [`bind`](Self::bind). Processes of a simulated machine never share a port.
    ///
    /// # Errors
    /// The port is taken.
    pub(crate) async fn bind_with_reuse(target: &str, _: bool) -> io::Result<Listener> {
        let wanted: SocketAddr = target
            .parse()
            .map_err(|_| io::Error::new(ErrorKind::InvalidInput, "not an address"))?;
        let host = current_host().ok_or(ErrorKind::AddrNotAvailable)?;
        let address = SocketAddr::new(self::address(host), wanted.port());
        let node = madsim::plugin::node();

        with_world(|world| {
            if world.net.listening.contains_key(&address) {
                return Err(ErrorKind::AddrInUse.into());
            }
            let listening = ListenQueue { node, backlog: VecDeque::new(), waker: None };
            world.net.listening.insert(address, listening);
            Ok(Listener { address, node })
        })
    }

    /// Fails, because simulated machines have no Unix sockets.
    ///
    /// # Errors
    /// Always.
    pub(crate) fn bind_socket_file(path: &str) -> io::Result<Listener> {
        Err(io::Error::other(format!("listen unix {path}: not in the simulation")))
    }

    pub(crate) fn address(&self) -> Option<String> {
        Some(self.address.to_string())
    }

    /// # Errors
    /// The process has ended.
    pub(crate) async fn accept(&self) -> io::Result<Stream> {
        poll_fn(|cx| {
            with_world(|world| {
                let listening = world.net.listening.get_mut(&self.address);
                let Some(listening) = listening.filter(|queue| queue.node == self.node) else {
                    return Poll::Ready(Err(ErrorKind::NotConnected.into()));
                };
                if let Some((id, _)) = listening.backlog.pop_front() {
                    return Poll::Ready(Ok(Stream::new(id, 1)));
                }
                listening.waker = Some(cx.waker().clone());
                Poll::Pending
            })
        })
        .await
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        with_world_if_any(|world| {
            let listening = &mut world.net.listening;
            if listening.get(&self.address).is_some_and(|queue| queue.node == self.node)
                && let Some(listening) = listening.remove(&self.address)
            {
                for (id, _) in listening.backlog {
                    world.net.close(id, 1, world.fate.as_mut());
                }
            }
        });
    }
}

/// One side of a connection.
#[derive(Debug)]
pub struct Stream {
    id: u64,
    side: usize,
    has_ended: bool,
    alarm: WakeTimer,
}

impl Stream {
    fn new(id: u64, side: usize) -> Stream {
        Stream { id, side, has_ended: false, alarm: WakeTimer::default() }
    }

    /// Does nothing, because all simulated threads are one.
    #[expect(clippy::needless_pass_by_ref_mut, reason = "the real stream has this signature")]
    pub(crate) fn register_here(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// # Errors
    /// The address has no listener.
    pub async fn connect(target: &str) -> io::Result<Stream> {
        let to = lookup(target).await?;
        let host = host_at(to).ok_or(ErrorKind::HostUnreachable)?;
        let own_host = current_host().unwrap_or(SIMULATOR_HOST);
        let from = SocketAddr::new(address(own_host.min(1 << 16)), 0);
        let link_delay = |a, b| with_world(|world| world.fate.link_delay(a, b));

        loop {
            madsim::time::sleep(link_delay(own_host, host)).await;
            // `None` means no response, and `Some(None)` that the connection is refused.
            let reached = with_world(|world| {
                let hiding = world.net.hidden.get(&host).filter(|_| own_host != SIMULATOR_HOST);
                if hiding == Some(&Hiding::Drops) {
                    return None;
                }
                if hiding.is_some() || world.net.rejecting.contains(&(own_host, host)) {
                    return Some(None);
                }

                let is_connected =
                    !world.net.is_cut(own_host, host) && !world.net.is_cut(host, own_host);
                let is_powered = world.machines.get(host).is_some_and(|machine| machine.is_powered);
                (is_connected && is_powered).then(|| world.net.open((own_host, from), to))
            });
            match reached {
                None => madsim::time::sleep(CONNECT_RETRY).await,
                Some(None) => {
                    madsim::time::sleep(link_delay(host, own_host)).await;
                    return Err(ErrorKind::ConnectionRefused.into());
                }
                Some(Some(id)) => {
                    let stream = Stream::new(id, 0);
                    madsim::time::sleep(link_delay(host, own_host)).await;
                    return Ok(stream);
                }
            }
        }
    }

    /// Like [`Stream::connect`]. A simulated machine has only one address.
    ///
    /// # Errors
    /// The address has no listener.
    pub(crate) async fn connect_from(_: IpAddr, target: &str) -> io::Result<Stream> {
        Stream::connect(target).await
    }

    /// Gives up if no host has accepted within `timeout` after the name was resolved.
    pub(crate) async fn connect_within(
        _: Option<IpAddr>,
        target: &str,
        timeout: Duration,
    ) -> io::Result<Stream> {
        let resolved = lookup(target).await?.to_string();
        let connected = madsim::time::timeout(timeout, Stream::connect(&resolved)).await;

        connected.map_err(|_| ErrorKind::TimedOut)?
    }

    /// # Errors
    /// Always, because simulated machines have no Unix sockets.
    pub(crate) async fn connect_unix(_: &str) -> io::Result<Stream> {
        Err(ErrorKind::Unsupported.into())
    }

    /// The address of the other machine. Ports of simulated connections have no numbers.
    pub(crate) fn remote_address(&self) -> Option<SocketAddr> {
        self.direction(|direction| direction.to)
    }

    /// The address of this machine, without a port.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        self.direction(|direction| direction.from)
    }

    fn direction(&self, end: impl FnOnce(&Direction) -> Host) -> Option<SocketAddr> {
        let host = with_world(|world| {
            Some(end(&world.net.connections.get(&self.id)?.directions[self.side]))
        });
        let host = host.filter(|host| *host != SIMULATOR_HOST)?;
        Some(SocketAddr::new(address(host), 0))
    }

    /// No simulated port takes both TLS and plain text.
    pub(crate) async fn begins_with_tls(&self) -> bool {
        false
    }

    pub(crate) fn can_peek(&self) -> bool {
        false
    }

    pub(crate) fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    /// A simulated buffer does not grow.
    pub(crate) fn limit_unsent(&self, _: u32) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        with_world_if_any(|world| world.net.close(self.id, self.side, world.fate.as_mut()));
    }
}

/// The result of a read.
enum ReadOutcome {
    Taken,
    Failed,
    /// There is nothing to read yet. The time is that of the next arrival, if it is known.
    Later(Option<Duration>),
}

impl Net {
    fn read(
        &mut self,
        id: u64,
        side: usize,
        env: &mut dyn Environment,
        cx: &Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> ReadOutcome {
        let Some(connection) = self.connections.get_mut(&id) else { return ReadOutcome::Failed };
        let direction = &mut connection.directions[1 - side];
        match direction.segments.front_mut() {
            Some((Some(at), segment)) if *at <= now() => match segment {
                Segment::Data(data) => {
                    let count = data.len().min(buf.remaining());
                    buf.put_slice(&data[..count]);
                    data.advance(count);
                    direction.bytes -= count;
                    if data.is_empty() {
                        direction.segments.pop_front();
                        if direction.record_read() == Some(CORRUPTION_ACCEPTED_AFTER) {
                            env.on_corruption_accepted(direction.from, direction.to);
                        }
                    }
                    wake(&mut direction.writer);
                    ReadOutcome::Taken
                }
                Segment::End => ReadOutcome::Taken,
                Segment::Reset => ReadOutcome::Failed,
            },
            front => {
                let at = front.and_then(|(at, _)| *at);
                direction.reader = Some(cx.waker().clone());
                ReadOutcome::Later(at)
            }
        }
    }

    /// Writes data and returns how much was accepted. `None` if the buffer is full.
    fn write(
        &mut self,
        id: u64,
        side: usize,
        env: &mut dyn Environment,
        is_powered: impl Fn(Host) -> bool,
        data: &[u8],
    ) -> io::Result<Option<usize>> {
        let Some(connection) = self.connections.get_mut(&id) else {
            return Err(ErrorKind::BrokenPipe.into());
        };

        let was_reset = connection.directions[1 - side].segments.iter().any(|(at, segment)| {
            matches!(segment, Segment::Reset) && at.is_some_and(|at| at <= now())
        });
        if was_reset {
            return Err(ErrorKind::BrokenPipe.into());
        }

        let other = connection.sides[1 - side];
        let own_host = connection.directions[side].from;
        let peer_host = connection.directions[side].to;
        let sends_reset = match other {
            Side::Open => {
                let small_buffer = env.link_buffer(own_host, peer_host);
                let unread = connection.directions[side].bytes;
                // As in Linux, a writer waits until a third of its buffer is free. Otherwise writes
                // get ever shorter, until TLS records are mostly overhead.
                if unread >= small_buffer.map_or(WINDOW_BYTES, |bytes| bytes - bytes / 3) {
                    return Ok(None);
                }
                let data =
                    small_buffer.map_or(data, |bytes| &data[..data.len().min(bytes - unread)]);
                self.send(id, side, env, Segment::Data(Bytes::copy_from_slice(data)));
                return Ok(Some(data.len()));
            }
            Side::Closed => true,
            Side::Lost => is_powered(peer_host),
        };

        // If the link to the other machine is cut, that machine never learns of this data, unless
        // more is sent later.
        if sends_reset && !self.is_cut(own_host, peer_host) {
            self.send(id, 1 - side, env, Segment::Reset);
        }
        Ok(Some(data.len()))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let id = self.id;
        let side = self.side;
        match with_world(|world| world.net.read(id, side, world.fate.as_mut(), cx, buf)) {
            ReadOutcome::Taken => Poll::Ready(Ok(())),
            ReadOutcome::Failed => Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
            ReadOutcome::Later(at) => {
                if let Some(at) = at {
                    self.alarm.set(cx, at);
                }
                Poll::Pending
            }
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.has_ended {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        if data.is_empty() {
            return Poll::Ready(Ok(0));
        }

        with_world(|world| {
            let machines = &world.machines;
            let is_powered =
                |host: Host| machines.get(host).is_some_and(|machine| machine.is_powered);
            let env = world.fate.as_mut();
            match world.net.write(self.id, self.side, env, is_powered, data) {
                Ok(Some(count)) => Poll::Ready(Ok(count)),
                Ok(None) => {
                    if let Some(connection) = world.net.connections.get_mut(&self.id) {
                        let waker = Some(cx.waker().clone());
                        connection.directions[self.side].writer = waker;
                    }
                    Poll::Pending
                }
                Err(error) => Poll::Ready(Err(error)),
            }
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.has_ended, true) {
            with_world(|world| {
                world.net.send(self.id, self.side, world.fate.as_mut(), Segment::End);
            });
        }
        Poll::Ready(Ok(()))
    }
}

impl crate::platform::runtime::write_buffer::CorkableStream for Stream {}

/// `None`: simulated names have no reverse records.
pub(crate) async fn reverse_lookup(_: IpAddr) -> Option<String> {
    None
}

pub(crate) async fn resolve(_: &str) -> Vec<IpAddr> {
    Vec::new()
}
