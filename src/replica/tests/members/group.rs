//! A group in one thread. Each member has its own program.

use std::time::Duration;

use norn_raft::MessageKind;
use norn_replica::member::{
    Change, ClientSession, Identity, Input, Job, Member, Output, Peer, PeerMessage, Program,
    Refusal, Reply, Request, Settings, Stop, decode_value, encode_value,
};
use norn_replica::{Error, NodeId};
use norn_storage::MemDisk;
use serde::Serialize;
use serde::de::DeserializeOwned;

const HEARTBEAT: Duration = Duration::from_millis(100);

pub(crate) struct Machine {
    /// The error with which it has stopped, or has refused to start.
    pub(crate) member: Result<Member<()>, Error>,
    pub(crate) disk: MemDisk,
    inbox: Vec<Input<()>>,
    /// A query that never ends.
    query: Option<Job>,
}

pub(crate) struct Group {
    pub(crate) machines: Vec<Machine>,
    pub(crate) are_queries_endless: bool,
    pub(crate) results: Vec<Result<Reply, Refusal>>,
    pub(crate) stops: Vec<Stop>,
    /// Why snapshots or their replays have failed.
    pub(crate) failures: Vec<String>,
    /// The appends that were sent without entries, and the jobs that have applied commands.
    pub(crate) empty_appends: usize,
    pub(crate) apply_jobs: usize,
    session: ClientSession,
    now: Duration,
}

fn peer(at: usize) -> Peer {
    Peer { id: NodeId(at as u64 + 1), address: at.to_string() }
}

impl Group {
    /// The first member leads.
    pub(crate) fn of(programs: &[Program]) -> Group {
        let mut group = Group {
            machines: Vec::new(),
            are_queries_endless: false,
            results: Vec::new(),
            stops: Vec::new(),
            failures: Vec::new(),
            empty_appends: 0,
            apply_jobs: 0,
            session: ClientSession::new(1),
            now: Duration::ZERO,
        };

        programs.iter().for_each(|program| group.add(program));
        group
    }

    pub(crate) fn add(&mut self, program: &Program) {
        let at = self.machines.len();
        if at > 0 {
            self.give(0, Input::Request((), Request::Change(Change::Join(peer(at)))));
        }

        let identity = Identity { member: peer(at), ..Identity::of_new_group(peer(0), 7) };
        let settings = Settings::new(at as u64, HEARTBEAT);
        let mut disk = MemDisk::new();

        let member = Member::create(&mut disk, program.clone(), &identity, settings, self.now);
        self.machines.push(Machine { member, disk, inbox: Vec::new(), query: None });
        self.run(1);
    }

    pub(crate) fn member(&self, at: usize) -> &Member<()> {
        self.machines[at].member.as_ref().unwrap()
    }

    /// The members that have stopped, each with its message.
    pub(crate) fn errors(&self) -> Vec<(usize, String)> {
        let errors = self.machines.iter().map(|machine| machine.member.as_ref().err());

        errors.enumerate().filter_map(|(at, error)| Some((at, error?.to_string()))).collect()
    }

    pub(crate) fn restart(&mut self, at: usize, program: &Program) {
        let Machine { member, disk, inbox, .. } = &mut self.machines[at];
        let settings = Settings::new(self.now.as_millis() as u64 + at as u64, HEARTBEAT);

        inbox.clear();
        *member = Member::open(disk, program.clone(), settings, self.now);
    }

    /// Gives a member an input, and lets a second pass.
    pub(crate) fn give(&mut self, at: usize, input: Input<()>) {
        self.machines[at].inbox.push(input);
        self.run(1);
    }

    pub(crate) fn request(&mut self, at: usize, request: Request) -> Result<Reply, Refusal> {
        self.results.clear();
        self.give(at, Input::Request((), request));

        self.results.pop().unwrap_or(Err(Refusal::Unavailable))
    }

    pub(crate) fn begin(&mut self, command: impl Serialize) -> Request {
        Request::Write(self.session.begin(encode_value(&command).unwrap().into()))
    }

    pub(crate) fn write<T: Serialize + DeserializeOwned>(
        &mut self,
        at: usize,
        command: impl Serialize,
    ) -> Result<T, Refusal> {
        let write = self.begin(command);

        match self.request(at, write)? {
            Reply::Value(value) => Ok(decode_value(&value).unwrap()),
            other => panic!("{other:?} is no output"),
        }
    }

    pub(crate) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 100 {
            self.now += Duration::from_millis(10);
            (0..self.machines.len()).for_each(|at| self.take_turn(at));
        }
    }

    pub(crate) fn request_without_time(&mut self, at: usize, request: Request) {
        self.give_without_time(at, Input::Request((), request));
    }

    /// Gives a member an input. No time passes, so no heartbeat is sent.
    pub(crate) fn give_without_time(&mut self, at: usize, input: Input<()>) {
        self.machines[at].inbox.push(input);

        while self.machines.iter().any(|machine| !machine.inbox.is_empty()) {
            (0..self.machines.len()).for_each(|at| self.take_turn(at));
        }
    }

    fn take_turn(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let Ok(member) = &mut machine.member else { return };

        let outputs = match member.turn(machine.inbox.drain(..), &mut machine.disk, self.now) {
            Ok(outputs) => outputs,
            Err(error) => return machine.member = Err(error),
        };

        while let Some(job) = member.take_job(|()| true) {
            self.apply_jobs += usize::from(job.kind() == "apply");

            if job.kind() == "query" && self.are_queries_endless {
                machine.query = Some(job);
            } else {
                machine
                    .inbox
                    .push(Input::Finished(Box::new(job.run(&machine.disk, || Duration::ZERO))));
            }
        }

        for output in outputs {
            match output {
                Output::Send(to, message) => {
                    if let PeerMessage::Raft(raft) = &message {
                        let is_empty = raft.kind == MessageKind::App && raft.entries.is_empty();
                        self.empty_appends += usize::from(is_empty);
                    }

                    if let Some(receiver) = self.machines.get_mut(to.0 as usize - 1) {
                        receiver.inbox.push(Input::Message(peer(at), message));
                    }
                }
                Output::Respond((), response) => self.results.push(response.result),
                Output::Stop(stop) => self.stops.push(stop),
                Output::SnapshotFailed(cause) | Output::ReplayFailed(cause) => {
                    self.failures.push(cause);
                }
                _ => {}
            }
        }
    }
}
