//! Programs that differ although they have the same version, and states that cannot be saved.

#![expect(clippy::disallowed_types, reason = "a service may have hash maps")]

use std::collections::HashSet;
use std::time::Duration;

use norn_replica::member::{Input, Program, Refusal, Request, Saved, Stop};
use norn_replica::{Difference, Service};
use serde::{Deserialize, Serialize};

use crate::group::Group;

const SOUND: u8 = 0;
const OTHER_OUTPUT: u8 = 1;
const OTHER_STATE: u8 = 2;

#[derive(Default, Serialize, Deserialize)]
struct Sum<const KIND: u8> {
    sum: u64,
    seen: HashSet<u64>,
    chain: Option<Box<Link>>,
    #[serde(skip)]
    unsaved: u64,
}

#[derive(Serialize, Deserialize)]
struct Link(Option<Box<Link>>);

#[derive(Serialize, Deserialize)]
enum Command {
    Read,
    Add(u64),
    CountUnsaved,
    StoreUnsaved,
    Nest(usize),
}

impl<const KIND: u8> Service for Sum<KIND> {
    type Command = Command;
    type Output = (u64, HashSet<u64>);
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command, _now: Duration) -> Self::Output {
        let mut output = 0;

        match command {
            Command::Read => {}
            Command::Add(count) => {
                self.sum += count + u64::from(KIND == OTHER_STATE);
                self.seen.extend(0..count);
                output = u64::from(KIND == OTHER_OUTPUT);
            }
            Command::CountUnsaved => {
                self.unsaved += 1;
                output = self.unsaved;
            }
            Command::StoreUnsaved => {
                self.unsaved += 1;
                self.sum += self.unsaved;
            }
            Command::Nest(depth) => {
                self.chain = (0..depth).fold(None, |inner, _| Some(Box::new(Link(inner))));
            }
        }
        (output, self.seen.clone())
    }

    fn query(&self, (): ()) {}
}

/// A program with a field and a command that the others lack.
#[derive(Default, Serialize, Deserialize)]
struct Wider {
    sum: u64,
    seen: HashSet<u64>,
    chain: Option<Box<Link>>,
    #[serde(default)]
    is_paused: bool,
}

#[derive(Serialize, Deserialize)]
enum WiderCommand {
    Read,
    Pause,
}

impl Service for Wider {
    type Command = WiderCommand;
    type Output = (u64, HashSet<u64>);
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: WiderCommand, _now: Duration) -> Self::Output {
        self.is_paused |= matches!(command, WiderCommand::Pause);
        (0, self.seen.clone())
    }

    fn query(&self, (): ()) {}
}

fn program<const KIND: u8>() -> Program {
    Program::of::<Sum<KIND>>()
}

/// Sound members, and one with another program.
fn group_with(size: usize, at: usize, other: Program) -> Group {
    let mut programs = vec![program::<SOUND>(); size];
    programs[at] = other;

    Group::of(&programs)
}

fn write(group: &mut Group, at: usize, command: impl Serialize) -> Result<u64, Refusal> {
    Ok(group.write::<(u64, HashSet<u64>)>(at, command)?.0)
}

#[track_caller]
fn assert_stopped(group: &Group, expected: &[usize], words: &str) {
    let errors = group.errors();

    assert!(errors.iter().map(|(at, _)| at).eq(expected), "{errors:?}");
    assert!(errors.iter().all(|(_, text)| text.contains(words)), "{errors:?}");
}

#[test]
fn hash_sets_in_the_state_and_in_outputs_stop_nobody() {
    let mut group = group_with(3, 0, program::<SOUND>());

    for at in 0..3 {
        write(&mut group, at, Command::Add(100)).unwrap();
        group.run(11);
        group.restart(at, &program::<SOUND>());
        group.run(3);
    }

    assert_stopped(&group, &[], "");
    assert!(group.failures.is_empty() && group.member(0).status().snapshot_bytes > 0);
}

#[test]
fn member_with_another_output_stops_even_if_it_leads_and_the_right_program_goes_on() {
    for (size, at) in [(3, 0), (3, 2), (5, 0), (2, 1)] {
        let mut group = group_with(size, at, program::<OTHER_OUTPUT>());

        write(&mut group, 0, Command::Read).unwrap();
        write(&mut group, 0, Command::Add(1)).unwrap();
        assert_stopped(&group, &[at], "that of the command `Add`");

        group.restart(at, &program::<OTHER_OUTPUT>());
        group.run(4);
        assert_stopped(&group, &[at], "that of the command `Add`");

        group.restart(at, &program::<SOUND>());
        group.run(4);
        assert_eq!(write(&mut group, at, Command::Add(1)), Ok(0));
    }
}

#[test]
fn changed_leader_does_not_outvote_one_member_while_the_third_is_down() {
    for other in [program::<OTHER_OUTPUT>(), program::<OTHER_STATE>()] {
        let mut group = group_with(3, 0, other);
        group.machines[2].member = Err(norn_replica::Error::Removed);

        write(&mut group, 0, Command::Add(1)).unwrap();
        group.run(30);
        for at in [0, 1] {
            assert_eq!(write(&mut group, at, Command::Read), Err(Refusal::Disputed));
        }

        group.restart(2, &program::<SOUND>());
        group.run(8);
        assert_stopped(&group, &[0], "differs from its group");
        assert!(write(&mut group, 1, Command::Read).is_ok());
    }
}

#[test]
fn restart_of_the_sound_member_does_not_end_a_dispute() {
    let mut group = group_with(3, 0, program::<OTHER_STATE>());
    group.machines[2].member = Err(norn_replica::Error::Removed);

    write(&mut group, 0, Command::Add(1)).unwrap();
    assert_eq!(group.request(0, Request::Snapshot).unwrap_err(), Refusal::Unavailable);

    group.restart(1, &program::<SOUND>());
    group.run(30);

    assert_stopped(&group, &[2], "");
    assert_eq!(write(&mut group, 1, Command::Read), Err(Refusal::Disputed));
}

#[test]
fn member_with_another_state_stops_and_stays_stopped() {
    for at in [0, 1] {
        let mut group = group_with(3, at, program::<OTHER_STATE>());

        write(&mut group, 0, Command::Add(1)).unwrap();
        group.run(12);
        assert_stopped(&group, &[at], "the state at entry");

        group.restart(at, &program::<SOUND>());
        group.run(4);
        assert_stopped(&group, &[at], "the state at entry");
        assert!(write(&mut group, 2, Command::Read).is_ok());
    }
}

#[test]
fn replay_with_another_program_stops_and_is_not_recovered_unnoticed() {
    let mut group = Group::of(&[program::<SOUND>()]);

    write(&mut group, 0, Command::Add(1)).unwrap();
    group.give(0, Input::Stop);
    assert_eq!(group.stops[0], Stop::Requested);

    group.restart(0, &program::<OTHER_OUTPUT>());
    group.run(1);
    assert_stopped(&group, &[0], "`Add`");

    let read = |program| Saved::from_directory(&program, &group.machines[0].disk).unwrap();
    assert!(matches!(read(program::<OTHER_OUTPUT>()).difference, Some(Difference::Result(_))));
    assert_eq!(read(program::<SOUND>()).difference, None);
}

#[test]
fn command_that_only_one_member_knows_takes_no_majority_away() {
    let mut group = group_with(3, 2, Program::of::<Wider>());
    let refusal = write(&mut group, 2, WiderCommand::Pause).unwrap_err();

    assert!(matches!(refusal, Refusal::Undecodable(_)), "{refusal}");
    assert_stopped(&group, &[], "");

    let mut group = group_with(3, 0, Program::of::<Wider>());
    let pause = group.begin(WiderCommand::Pause);

    // Until the verdict, this member cannot know whether the others have executed it.
    assert_eq!(group.request(1, pause.clone()).unwrap_err(), Refusal::Unavailable);
    group.run(3);

    let refusal = group.request(1, pause).unwrap_err();
    assert!(refusal.to_string().contains("unknown variant `Pause`"), "{refusal}");
    assert!(write(&mut group, 1, Command::Read).is_ok());
}

#[test]
fn backup_is_not_given_by_a_member_that_differs() {
    let mut group = group_with(3, 0, program::<OTHER_STATE>());
    write(&mut group, 0, Command::Add(1)).unwrap();

    assert!(group.request(0, Request::Snapshot).is_err());
    group.run(1);

    assert!(group.results.is_empty());
    assert_stopped(&group, &[0], "the state at entry");
}

#[test]
fn serving_state_is_compared_even_if_all_replays_agree() {
    let mut group = group_with(3, 0, program::<SOUND>());

    write(&mut group, 0, Command::StoreUnsaved).unwrap();
    group.run(12);
    group.restart(2, &program::<SOUND>());

    write(&mut group, 0, Command::StoreUnsaved).unwrap();
    group.run(25);

    assert!(!group.failures.is_empty());
    assert_stopped(&group, &[2], "the state at entry");
}

#[test]
fn snapshot_is_refused_by_a_program_with_more_or_fewer_fields() {
    let programs = [program::<SOUND>(), Program::of::<Wider>()];

    for (first, words) in [(0, "new Service::VERSION"), (1, "unknown field `is_paused`")] {
        let mut group = Group::of(&programs[first..=first]);
        group.request(0, Request::Snapshot).unwrap();

        group.restart(0, &programs[1 - first]);
        assert_stopped(&group, &[0], words);
    }
}

#[test]
fn log_stays_while_the_state_cannot_be_saved() {
    let test = || {
        let mut group = Group::of(&[program::<SOUND>()]);
        write(&mut group, 0, Command::Nest(1_500)).unwrap();

        let refusal = group.request(0, Request::Snapshot).unwrap_err();
        assert!(refusal.to_string().contains("nests deeper"), "{refusal}");

        group.restart(0, &program::<SOUND>());
        write(&mut group, 0, Command::Nest(1_000)).unwrap();
        group.request(0, Request::Snapshot).unwrap();

        group.restart(0, &program::<SOUND>());
        assert!(write(&mut group, 0, Command::Read).is_ok());
    };

    // A host gives these jobs such a stack.
    std::thread::Builder::new().stack_size(64 << 20).spawn(test).unwrap().join().unwrap();
}

#[test]
fn members_whose_snapshots_lose_a_field_say_so_and_go_on() {
    let mut group = group_with(3, 0, program::<SOUND>());

    for count in 1..=3 {
        assert_eq!(write(&mut group, 0, Command::CountUnsaved), Ok(count));
        group.run(12);
    }

    assert_stopped(&group, &[], "");
    assert!(group.failures[0].contains("`CountUnsaved`"), "{:?}", group.failures);
    assert!(group.member(1).status().log_bytes < 200);
}
