//! The generated members: they record the client's requests, and respond as an episode tells them.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_client::{Client, Options};
use norn_grpc::call::status::percent_encoded;
use norn_grpc::call::{Compression, MessageDecoder, message};
use norn_grpc::frame::{self, FrameDecoder};
use norn_grpc::keepalive::KeepaliveConfig;
use norn_grpc::{Connection, Inbound, Limits, RequestHead};
use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;
use norn_proto::etcdserverpb as pb;
use prost::Message;

use super::executor::{Executor, Pipe, Port, Task, authority};
use crate::components::protocols::{Check, draw_size};

/// More rounds of polling at one instant are a busy loop.
const ROUNDS_MAX: usize = 1_000;
pub(super) const USER: &str = "ann";
pub(super) const PASSWORD: &str = "secret";
const GRPC: &[(&[u8], &[u8])] = &[(b"content-type", b"application/grpc")];

/// A member's side of a connection.
pub(super) struct Link {
    pub server: Connection,
    /// Whether the network drops its packets.
    pub is_silent: bool,
    /// When the client sent its pings. The first is part of the handshake.
    pub pings: Vec<Duration>,
    frames: FrameDecoder,
}

impl Link {
    fn new(limits: Limits, now: Duration) -> Link {
        Link {
            server: Connection::new(limits, now),
            is_silent: false,
            pings: Vec::new(),
            frames: FrameDecoder::default(),
        }
    }

    /// Notes the time of each ping in the client's bytes, also if the member never receives them.
    fn record_pings(&mut self, mut input: &[u8], now: Duration) {
        while let Ok(Some((head, _))) = self.frames.next(&mut input) {
            if head.kind == frame::PING && !head.has_flag(frame::ACK) {
                self.pings.push(now);
            }
        }
    }

    /// Moves the member's output into the pipe. Returns whether there was any.
    fn flush(&mut self, pipe: &mut Pipe) -> bool {
        let mut has_written = false;
        loop {
            let mut slices = [IoSlice::new(&[])];
            if self.server.output().io_slices(&mut slices) == 0 || pipe.is_closed {
                return has_written;
            }

            let written = slices[0].len();
            pipe.to_client.extend(&*slices[0]);
            self.server.advance_output(written);
            pipe.wake_reader();
            has_written = true;
        }
    }
}

/// A call that has reached a member.
pub(super) struct Call {
    pub link: usize,
    pub stream: u32,
    pub member: usize,
    head: Arc<RequestHead>,
    body: MessageDecoder,
    has_headers: bool,
    pub is_request_complete: bool,
}

impl Call {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.head.get(name.as_bytes())?).ok()
    }
}

/// The members, and the executor that runs the client. Time passes only in the methods that expect
/// something of the client.
pub(super) struct Members<'a> {
    pub rng: Rng,
    pub steps: &'a Steps,
    pub executor: Executor,
    pub links: Vec<Link>,
    pub limits: Limits,
    /// The members in the order in which the client must try them.
    pub order: VecDeque<usize>,
    arrived: VecDeque<Call>,
    issued_tokens: u64,
}

pub(super) fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

impl<'a> Members<'a> {
    pub(super) fn new(mut rng: Rng, steps: &'a Steps) -> Members<'a> {
        let executor = Executor::default();
        let count = rng.between(1, 3) as usize;
        executor.world.lock().ports = vec![Port::Accepts; count];
        executor.world.lock().random = rng.below(100);

        // The limit on pings is etcd's. The members send no pings themselves.
        let ping_min = Duration::from_secs(5);
        let never = Duration::MAX;
        let limits = Limits {
            streams_max: u32::MAX,
            stream_window: 1 << 20,
            connection_window: 1 << 20,
            header_bytes_max: 1 << 20,
            keepalive: KeepaliveConfig { ping_min, interval: never, timeout: never },
        };

        Members {
            rng,
            steps,
            executor,
            links: Vec::new(),
            limits,
            order: (0..count).collect(),
            arrived: VecDeque::new(),
            issued_tokens: 0,
        }
    }

    /// Creates the client, with its endpoints in any spelling.
    pub(super) fn client(&mut self, configure: impl FnOnce(Options) -> Options) -> Check<Client> {
        let spell = |member| {
            let scheme = self.rng.pick(&["", "http://"]);
            let end = self.rng.pick(&["", "/", " "]);
            format!("{scheme}{}{end}", authority(member))
        };
        let endpoints: Vec<String> = (0..self.order.len()).map(spell).collect();
        self.steps.note(format!("endpoints {endpoints:?}"));

        let world = self.executor.world.clone();
        let mut options = Options::new(endpoints.join(",") + ",").runtime(Arc::new(world.clone()));
        if self.rng.chance_permille(300) {
            options = options.start_with_first_endpoint();
        } else {
            // The client takes its first endpoint from the runtime's random number.
            let first = world.lock().random as usize % endpoints.len();
            self.order.rotate_left(first);
        }

        configure(options).client().map_err(|error| error.to_string())
    }

    /// Whether the next step takes place, or shrinking has left it out.
    pub(super) fn keeps_next_step(&mut self) -> bool {
        self.steps.keeps_next(self.rng.state())
    }

    pub(super) fn now(&self) -> Duration {
        self.executor.world.lock().now
    }

    /// Expects the client to abandon its current member.
    pub(super) fn expect_failover(&mut self) {
        self.order.rotate_left(1);
    }

    /// Runs until nothing more happens at this instant.
    pub(super) fn settle(&mut self) -> Check {
        for _ in 0..ROUNDS_MAX {
            let has_polled = self.executor.poll();
            let has_moved = self.transfer()?;
            if !has_polled && !has_moved {
                return Ok(());
            }
        }
        Err("the client does not stop running".to_owned())
    }

    /// Moves the bytes of all connections. Returns whether there were any.
    fn transfer(&mut self) -> Check<bool> {
        let mut world = self.executor.world.lock();
        let now = world.now;
        let mut has_moved = false;
        for (index, pipe) in world.pipes.iter_mut().enumerate() {
            // A pipe without a link is a connection that the client has just opened.
            if index == self.links.len() {
                self.links.push(Link::new(self.limits, now));
            }
            let link = &mut self.links[index];

            let input = std::mem::take(&mut pipe.to_member);
            link.record_pings(&input, now);
            if link.is_silent {
                continue;
            }

            // The connection fails if, for example, the client pings too often.
            link.server.receive(&input, now);
            require!(!link.server.has_failed());

            while let Some((stream, head)) = link.server.next_request() {
                self.arrived.push_back(Call {
                    link: index,
                    stream,
                    member: pipe.member,
                    head,
                    body: MessageDecoder::new(usize::MAX, Compression::None),
                    has_headers: false,
                    is_request_complete: false,
                });
            }

            has_moved |= link.flush(pipe);
        }
        Ok(has_moved)
    }

    /// Whether a request has arrived that the episode has not taken yet.
    pub(super) fn has_request(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// Runs until the condition holds or a request arrives, but not beyond `limit`.
    pub(super) fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> Check {
        loop {
            self.settle()?;
            if is_done(self) || self.has_request() || self.now() >= limit {
                return Ok(());
            }
            self.executor.advance(limit);
        }
    }

    /// Lets time pass, in which no request may arrive.
    pub(super) fn expect_silence(&mut self, length: Duration) -> Check {
        self.run_until(self.now() + length, |_| false)?;
        let unexpected_path =
            self.arrived.front().map(|call| call.head.path().escape_ascii().to_string());
        require_eq!(unexpected_path, None);
        Ok(())
    }

    /// Demands a call at the current member within `timeout`, and checks the headers that every
    /// call has.
    pub(super) fn expect_call(&mut self, method: &str, timeout: Duration) -> Check<Call> {
        self.steps.note(format!("{:?}: {method} is due within {timeout:?}", self.now()));
        self.run_until(self.now() + timeout, |_| false)?;
        let call = self.arrived.pop_front().ok_or("the request is missing")?;
        require_eq!(call.member, self.order[0]);

        require_eq!(call.header(":path"), Some(&format!("/etcdserverpb.{method}")[..]));
        require_eq!(call.header(":authority"), Some(&authority(call.member)[..]));
        let fixed = [":method", ":scheme", "content-type", "te"].map(|name| call.header(name));
        require_eq!(fixed, ["POST", "http", "application/grpc", "trailers"].map(Some));
        require!(call.header("user-agent").is_some());
        require!(call.header("client-api-version").is_some());
        Ok(call)
    }

    /// Demands that the task ends exactly after `delay`, without a further request.
    pub(super) fn expect_result<T>(&mut self, task: &Task<T>, delay: Duration) -> Check<T> {
        let due = self.now() + delay;
        self.run_until(due, |_| task.is_done())?;
        require_eq!((self.now(), task.is_done()), (due, true));
        task.take().ok_or_else(|| "the result is missing".to_owned())
    }

    /// The next request of a call, if one has arrived.
    pub(super) fn read_bytes(&mut self, call: &mut Call) -> Check<Option<Bytes>> {
        self.settle()?;
        loop {
            match self.links[call.link].server.read_data(call.stream) {
                Inbound::Data(data) => call.body.push(data),
                other => {
                    call.is_request_complete = other == Inbound::End;
                    return call.body.next_message().map_err(|status| status.message);
                }
            }
        }
    }

    pub(super) fn read<M: Message + Default>(&mut self, call: &mut Call) -> Check<M> {
        let bytes = self.read_bytes(call)?.ok_or("the call has no request")?;
        M::decode(bytes).map_err(|error| error.to_string())
    }

    /// Sends part of a response body, in frames of any size.
    pub(super) fn send_bytes(&mut self, call: &mut Call, mut bytes: Bytes) {
        let server = &mut self.links[call.link].server;
        if !call.has_headers {
            call.has_headers = true;
            server.send_headers(call.stream, 200, GRPC, false);
        }

        while !bytes.is_empty() {
            let len = draw_size(&mut self.rng, bytes.len());
            server.send(call.stream, bytes.split_to(len));
        }
    }

    pub(super) fn send(&mut self, call: &mut Call, response: &impl Message) {
        self.send_bytes(call, message::framed(&response.encode_to_vec()));
    }

    /// Ends a call with a status: in trailers, or as a trailers-only response if nothing was sent.
    pub(super) fn finish(&mut self, call: &Call, code: u8, text: &str) {
        self.steps.note(format!("status {code} {text:?}"));
        let code = code.to_string();
        let text = percent_encoded(text);
        let status = [(&b"grpc-status"[..], code.as_bytes()), (b"grpc-message", text.as_bytes())];

        let server = &mut self.links[call.link].server;
        if call.has_headers {
            server.finish(call.stream, &status);
        } else {
            server.send_headers(call.stream, 200, &[GRPC, &status].concat(), true);
        }
    }

    pub(super) fn respond(&mut self, call: &mut Call, response: &impl Message) {
        self.send(call, response);
        self.finish(call, 0, "");
    }

    /// Demands a unary call at once, responds to it, and returns its request.
    pub(super) fn serve<M: Message + Default>(
        &mut self,
        method: &str,
        response: &impl Message,
    ) -> Check<M> {
        let mut call = self.expect_call(method, Duration::ZERO)?;
        let request = self.read(&mut call)?;
        self.respond(&mut call, response);
        Ok(request)
    }

    /// Responds to an Authenticate call with a new token, and returns that.
    pub(super) fn issue_token(&mut self, call: &mut Call) -> Check<String> {
        let request: pb::AuthenticateRequest = self.read(call)?;
        require_eq!((&request.name[..], &request.password[..]), (USER, PASSWORD));
        require_eq!((call.header("token"), call.header("hasleader")), (None, Some("true")));

        self.issued_tokens += 1;
        let token = format!("token.{}", self.issued_tokens);
        self.respond(call, &pb::AuthenticateResponse { header: None, token: token.clone() });
        Ok(token)
    }

    pub(super) fn close(&self, link: usize) {
        self.steps.note(format!("connection {link} is closed"));
        let pipe = &mut self.executor.world.lock().pipes[link];
        pipe.is_closed = true;
        pipe.wake_reader();
    }

    /// Demands a ping on this connection within a window from now.
    pub(super) fn expect_ping(
        &mut self,
        link: usize,
        earliest: Duration,
        latest: Duration,
    ) -> Check {
        let start = self.now();
        let count = self.links[link].pings.len();
        self.run_until(start + latest, |members| members.links[link].pings.len() > count)?;

        require_eq!(self.links[link].pings.len(), count + 1);
        require!(self.now() >= start + earliest);
        Ok(())
    }

    /// Checks that a client that was dropped has left no task and no connection.
    pub(super) fn check_released(&self) -> Check {
        require_eq!(self.executor.task_count(), 0);
        require!(self.executor.world.lock().pipes.iter().all(|pipe| pipe.is_closed));
        Ok(())
    }
}
