//! Deprecated names from earlier releases.

#![allow(deprecated)]

use crate::*;

norn_alias::ty! { Begin = PartHeader }
norn_alias::ty! { Course = TurnOutcome }
norn_alias::reexport! { Damage = crate::DecodeError }
norn_alias::ty! { Directory = MemberDirs }

#[deprecated(note = "use `RunEvent`")]
pub use crate::RecordedEvent as Event;

#[deprecated(note = "use `RecordedTurn`")]
pub type Given = crate::TurnInput;

norn_alias::constant! { HEAD_BYTES = WAL_PREFIX_BYTES: usize }
norn_alias::ty! { Life = RecordedRun }
norn_alias::reexport! { Mirror = crate::MirrorFn }
norn_alias::ty! { Part = RecordingPart }
norn_alias::ty! { Standing = NodeStatus }
norn_alias::ty! { Turns = RecordedEvents }
norn_alias::ty! { Witness = TurnObserver }
norn_alias::function! { lives = open_runs(dir: &std::path::Path) -> Result<Vec<RecordedRun>, String> }
norn_alias::function! { read_runs = open_runs(dir: &std::path::Path) -> Result<Vec<RecordedRun>, String> }
norn_alias::function! { members = find_members(dir: &std::path::Path) -> Result<Vec<std::path::PathBuf>, String> }
norn_alias::function! { member_dirs = find_members(dir: &std::path::Path) -> Result<Vec<std::path::PathBuf>, String> }

#[doc(hidden)]
impl crate::Recorder {
    #[deprecated(note = "use `record_inputs`")]
    pub fn arrives(&mut self, now: norn_node::Time, at_us: u64, inputs: &[norn_node::Input]) {
        self.begin_turn(now, at_us, inputs);
    }
    #[deprecated(note = "use `on_event`")]
    pub fn witness(&mut self, event: norn_node::TurnEvent<'_>) {
        self.observe(event);
    }
}

#[doc(hidden)]
impl crate::TurnObserver {
    #[deprecated(note = "use `on_event`")]
    pub fn see(&mut self, event: norn_node::TurnEvent<'_>) {
        self.observe(event);
    }
    #[deprecated(note = "use `record_inputs`")]
    pub fn begin(&mut self) {
        self.begin_turn();
    }
}

#[deprecated(note = "use `RecordedTurn`")]
#[derive(Clone, Debug, norn_words::Codec)]
pub struct TurnInput {
    pub now: norn_node::Time,
    pub at_us: u64,
    pub inputs: Vec<norn_node::Input>,
}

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
        self.read_event()
            .map(|event| event.map(convert))
            .map_err(|error| error.to_string())
            .transpose()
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

mod methods {
    use crate::{Recorder, TurnObserver};
    use norn_node::{Node, Reader};
    norn_alias::method! { crate::RecordingPart: state = state_dir(self: &Self) -> std::path::PathBuf }
    norn_alias::method! { crate::RecordedEvents: next_event = read_event(self: &mut Self) -> Result<Option<crate::RunEvent>, String> }
    norn_alias::method! { Recorder: begin = create(options: crate::Options, directory: crate::MemberDirs, config: &norn_node::Config, now: norn_node::Time, zero_unix_us: u64) -> Result<Self, String> }
    norn_alias::method! { Recorder: start = create(options: crate::Options, directory: crate::MemberDirs, config: &norn_node::Config, now: norn_node::Time, zero_unix_us: u64) -> Result<Self, String> }
    norn_alias::method! { Recorder: begin_on = create_with_mirror(mirror: Option<crate::MirrorFn>, options: crate::Options, directory: crate::MemberDirs, config: &norn_node::Config, now: norn_node::Time, zero_unix_us: u64) -> Result<Self, String> }
    norn_alias::method! { Recorder: start_with_mirror = create_with_mirror(mirror: Option<crate::MirrorFn>, options: crate::Options, directory: crate::MemberDirs, config: &norn_node::Config, now: norn_node::Time, zero_unix_us: u64) -> Result<Self, String> }
    norn_alias::method! { Recorder: turned = finish_turn<R: Reader>(self: &mut Self, node: &Node<R>) -> Result<(), String> }
    norn_alias::method! { Recorder: end_turn = finish_turn<R: Reader>(self: &mut Self, node: &Node<R>) -> Result<(), String> }
    norn_alias::method! { Recorder: give_up = abort(self: Self) }
    norn_alias::method! { crate::NodeStatus: of = from_node<R: Reader>(node: &Node<R>) -> Self }
    norn_alias::method! { TurnObserver: behind = resume_from(sum: u32) -> Self }
    norn_alias::method! { TurnObserver: sum = checksum(self: &Self) -> u32 }
    norn_alias::method! { TurnObserver: turned = end_turn<R: Reader>(self: &mut Self, node: &Node<R>) -> &mut crate::TurnOutcome }
}
