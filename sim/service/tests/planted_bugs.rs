//! A job queue with one bug at a time. Each must be found, with a report that points to it.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use norn_service_sim::{Random, Report, Service, Simulation};
use serde::{Deserialize, Serialize};

const NONE: u8 = 0;
const READS_THE_CLOCK: u8 = 1;
const TAKES_IN_HASH_ORDER: u8 = 2;
const FORGETS_A_FIELD: u8 = 3;
const USES_A_STATIC: u8 = 4;
const LISTS_IN_HASH_ORDER: u8 = 5;
const PANICS_ON_A_LATE_FINISH: u8 = 6;
const LOSES_EXPIRED_JOBS: u8 = 7;
const PANICS_IN_A_QUERY: u8 = 8;

const LEASE: Duration = Duration::from_secs(60);
const NO_JOB_IS_LOST: &str = "Every job is waiting, taken or finished.";

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Queue<const BUG: u8> {
    waiting: HashMap<u64, String>,
    taken: BTreeMap<u64, (String, Duration)>,
    added: u64,
    finished: u64,
    #[serde(skip)]
    takes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Add(String),
    Take,
    Finish(u64),
}

impl<const BUG: u8> Service for Queue<BUG> {
    type Command = Command;
    type Output = Option<u64>;
    type Query = ();
    type Answer = Vec<u64>;

    fn apply(&mut self, command: Command, now: Duration) -> Option<u64> {
        self.expire(now);

        match command {
            Command::Add(text) => Some(self.add(text)),
            Command::Take => self.take(now),
            Command::Finish(id) => {
                let job = self.taken.remove(&id);
                assert!(BUG != PANICS_ON_A_LATE_FINISH || job.is_some(), "job {id} is not taken");

                self.finished += u64::from(job.is_some());
                job.map(|_| id)
            }
        }
    }

    fn query(&self, (): ()) -> Vec<u64> {
        let mut ids: Vec<u64> = self.waiting.keys().copied().collect();

        assert!(BUG != PANICS_IN_A_QUERY || ids.len() < 3, "the queue is too long");

        if BUG != LISTS_IN_HASH_ORDER {
            ids.sort_unstable();
        }
        ids
    }
}

impl<const BUG: u8> Queue<BUG> {
    fn add(&mut self, text: String) -> u64 {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);

        self.added += 1;
        let id =
            if BUG == USES_A_STATIC { NEXT_ID.fetch_add(1, Ordering::Relaxed) } else { self.added };

        self.waiting.insert(id, text);
        id
    }

    fn take(&mut self, mut now: Duration) -> Option<u64> {
        let mut ids = self.waiting.keys().copied();
        let id = if BUG == TAKES_IN_HASH_ORDER { ids.next() } else { ids.min() }?;

        if BUG == READS_THE_CLOCK {
            now = Duration::from_secs(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs());
        }
        self.takes += u64::from(BUG == FORGETS_A_FIELD);

        self.taken.insert(id, (self.waiting.remove(&id)?, now + LEASE));
        Some(id)
    }

    fn expire(&mut self, now: Duration) {
        let (expired, valid) =
            std::mem::take(&mut self.taken).into_iter().partition(|(_, (_, end))| *end <= now);
        self.taken = valid;

        if BUG != LOSES_EXPIRED_JOBS {
            self.waiting.extend(expired.into_iter().map(|(id, (text, _))| (id, text)));
        }
    }
}

fn command<const BUG: u8>(random: &mut Random, queue: &Queue<BUG>) -> Command {
    match random.pick(queue.taken.keys()) {
        Some(id) if random.chance(25) => Command::Finish(*id),
        _ if random.chance(40) => Command::Take,
        _ => Command::Add(format!("job {}", random.below(100))),
    }
}

fn simulate<const BUG: u8>() -> Result<(), Report> {
    Simulation::<Queue<BUG>>::new(command)
        .queries(|_, _| ())
        .invariant(NO_JOB_IS_LOST, |queue| {
            (queue.waiting.len() + queue.taken.len()) as u64 + queue.finished == queue.added
        })
        .seeds(0..30)
        .try_run()
}

#[track_caller]
fn assert_report_has<const BUG: u8>(words: &[&str]) -> Report {
    let report = simulate::<BUG>().unwrap_err();
    let text = report.to_string();

    for word in words {
        assert!(text.contains(word), "{word:?} is missing in:\n{text}");
    }
    assert!(text.ends_with(&format!("NORN_SEEDS={} cargo test", report.seed())), "{text}");
    report
}

#[test]
fn queue_without_a_bug_passes() {
    simulate::<NONE>().unwrap();
}

#[test]
fn clock_is_found_even_if_it_is_read_in_seconds() {
    assert_report_has::<READS_THE_CLOCK>(&["Look for a clock", "taken"]);
}

#[test]
fn order_of_a_hash_map_is_found_in_a_command() {
    assert_report_has::<TAKES_IN_HASH_ORDER>(&["Take", "HashMap"]);
}

#[test]
fn order_of_a_hash_map_is_found_in_a_query() {
    assert_report_has::<LISTS_IN_HASH_ORDER>(&["two answers", "HashMap"]);
}

#[test]
fn static_variable_is_found() {
    assert_report_has::<USES_A_STATIC>(&["Add(", "static variable"]);
}

#[test]
fn panic_is_found() {
    assert_report_has::<PANICS_ON_A_LATE_FINISH>(&["is not taken", "planted_bugs.rs"]);
    assert_report_has::<PANICS_IN_A_QUERY>(&["is too long", "planted_bugs.rs"]);
}

#[test]
fn lease_of_a_minute_expires_in_some_run() {
    assert_eq!(assert_report_has::<LOSES_EXPIRED_JOBS>(&[]).invariant(), NO_JOB_IS_LOST);
}

#[test]
fn field_that_snapshots_lack_is_named_and_shrinks_to_two_commands() {
    let report = assert_report_has::<FORGETS_A_FIELD>(&["After Take", "takes", "serde(skip)"]);
    let text = report.to_string();

    assert!(text.contains("members at first: 1"), "{text}");
    assert_eq!(text.matches("Add(").count(), 1, "{text}");

    let diagram = std::fs::read_to_string(report.diagram().unwrap()).unwrap();
    assert!(diagram.contains(report.invariant()));
}
