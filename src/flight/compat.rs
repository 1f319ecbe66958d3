//! Deprecated names from earlier releases.

#![allow(deprecated)]

#[deprecated(note = "renamed to `PartHeader`")]
pub type Begin = crate::PartHeader;
#[deprecated(note = "renamed to `TurnOutcome`")]
pub type Course = crate::TurnOutcome;
#[deprecated(note = "renamed to `DecodeError`")]
pub use crate::DecodeError as Damage;
#[deprecated(note = "renamed to `MemberDirs`")]
pub type Directory = crate::MemberDirs;
#[deprecated(note = "use `RunEvent`")]
pub use crate::RecordedEvent as Event;
#[deprecated(note = "use `RecordedTurn`")]
pub type Given = crate::TurnInput;
#[deprecated(note = "renamed to `WAL_PREFIX_BYTES`")]
pub const HEAD_BYTES: usize = crate::WAL_PREFIX_BYTES;
#[deprecated(note = "renamed to `RecordedRun`")]
pub type Life = crate::RecordedRun;
#[deprecated(note = "renamed to `MirrorFn`")]
pub use crate::MirrorFn as Mirror;
#[deprecated(note = "renamed to `RecordingPart`")]
pub type Part = crate::RecordingPart;
#[deprecated(note = "renamed to `NodeStatus`")]
pub type Standing = crate::NodeStatus;
#[deprecated(note = "renamed to `RecordedEvents`")]
pub type Turns = crate::RecordedEvents;
#[deprecated(note = "renamed to `TurnObserver`")]
pub type Witness = crate::TurnObserver;
#[deprecated(note = "renamed to `read_runs`")]
pub fn lives(dir: &std::path::Path) -> Result<Vec<crate::RecordedRun>, String> {
    crate::read_runs(dir)
}
#[deprecated(note = "renamed to `member_dirs`")]
pub fn members(dir: &std::path::Path) -> Result<Vec<std::path::PathBuf>, String> {
    crate::member_dirs(dir)
}

#[doc(hidden)]
impl crate::RecordingPart {
    #[deprecated(note = "renamed to `state_dir`")]
    pub fn state(&self) -> std::path::PathBuf {
        self.state_dir()
    }
}

#[doc(hidden)]
impl crate::Recorder {
    #[deprecated(note = "renamed to `start`")]
    pub fn begin(
        options: crate::Options,
        directory: crate::MemberDirs,
        config: &norn_node::Config,
        now: norn_node::Time,
        zero_unix_us: u64,
    ) -> Result<crate::Recorder, String> {
        Self::start(options, directory, config, now, zero_unix_us)
    }
    #[deprecated(note = "renamed to `start_with_mirror`")]
    pub fn begin_on(
        mirror: Option<crate::MirrorFn>,
        options: crate::Options,
        directory: crate::MemberDirs,
        config: &norn_node::Config,
        now: norn_node::Time,
        zero_unix_us: u64,
    ) -> Result<crate::Recorder, String> {
        Self::start_with_mirror(mirror, options, directory, config, now, zero_unix_us)
    }
    #[deprecated(note = "use `record_inputs`")]
    pub fn arrives(&mut self, now: norn_node::Time, at_us: u64, inputs: &[norn_node::Input]) {
        self.begin_turn(now, at_us, inputs);
    }
    #[deprecated(note = "use `on_event`")]
    pub fn witness(&mut self, event: norn_node::TurnEvent<'_>) {
        self.observe(event);
    }
    #[deprecated(note = "renamed to `end_turn`")]
    pub fn turned<R: norn_node::Reader>(
        &mut self,
        node: &norn_node::Node<R>,
    ) -> Result<(), String> {
        self.end_turn(node)
    }
    #[deprecated(note = "renamed to `abort`")]
    pub fn give_up(self) {
        self.abort();
    }
}

#[doc(hidden)]
impl crate::NodeStatus {
    #[deprecated(note = "renamed to `from_node`")]
    pub fn of<R: norn_node::Reader>(node: &norn_node::Node<R>) -> crate::NodeStatus {
        Self::from_node(node)
    }
}

#[doc(hidden)]
impl crate::TurnObserver {
    #[deprecated(note = "renamed to `resume_from`")]
    pub fn behind(sum: u32) -> crate::TurnObserver {
        Self::resume_from(sum)
    }
    #[deprecated(note = "renamed to `checksum`")]
    pub fn sum(&self) -> u32 {
        self.checksum()
    }
    #[deprecated(note = "use `on_event`")]
    pub fn see(&mut self, event: norn_node::TurnEvent<'_>) {
        self.observe(event);
    }
    #[deprecated(note = "renamed to `end_turn`")]
    pub fn turned<R: norn_node::Reader>(
        &mut self,
        node: &norn_node::Node<R>,
    ) -> &mut crate::TurnOutcome {
        self.end_turn(node)
    }
    #[deprecated(note = "use `record_inputs`")]
    pub fn begin(&mut self) {
        self.begin_turn();
    }
}

#[deprecated(note = "use `RecordedTurn`")]
#[derive(Clone, Debug)]
pub struct TurnInput {
    pub now: norn_node::Time,
    pub at_us: u64,
    pub inputs: Vec<norn_node::Input>,
}

norn_words::fields! { TurnInput { now, at_us, inputs } }

#[deprecated(note = "use `RunEvent`")]
#[derive(Debug)]
pub enum RecordedEvent {
    Turn(TurnInput, Option<crate::TurnOutcome>),
    Part(crate::RecordingPart),
}

impl Iterator for crate::RecordedEvents {
    type Item = Result<RecordedEvent, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let convert = |event| match event {
            crate::RunEvent::Turn(crate::RecordedTurn { now, at_us, inputs }, outcome) => {
                let inputs = inputs.into_iter().filter_map(norn_node::Input::from_node_input);
                RecordedEvent::Turn(TurnInput { now, at_us, inputs: inputs.collect() }, outcome)
            }
            crate::RunEvent::Part(part) => RecordedEvent::Part(part),
        };
        self.next_event().map(|event| event.map(convert)).transpose()
    }
}

#[doc(hidden)]
impl crate::Recorder {
    #[deprecated(note = "use `record_inputs`")]
    pub fn begin_turn(&mut self, now: norn_node::Time, at_us: u64, inputs: &[norn_node::Input]) {
        let inputs: Vec<_> = inputs.iter().cloned().map(Into::into).collect();
        self.record_inputs(now, at_us, &inputs);
    }
    #[deprecated(note = "use `on_event`")]
    pub fn observe(&mut self, event: norn_node::TurnEvent<'_>) {
        self.observer.observe(event);
    }
}

#[doc(hidden)]
impl crate::TurnObserver {
    #[deprecated(note = "use `on_event`")]
    pub fn observe(&mut self, event: norn_node::TurnEvent<'_>) {
        event.with_host_event(|event| self.on_event(event));
        if let norn_node::TurnEvent::Ready(ready) = event {
            self.add_ranges(&ready.ranges);
        }
    }
}
