//! A consistency checker: clients that write continuously during faults, and one that watches them.
//! Afterwards, all acknowledged writes must be present, and the watch must have reported each write
//! once and in order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::control_plane::api::{ApiClient, ApiserverAccess, Watch};

const WRITERS: usize = 4;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// Pause of a writer between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// Pause after a failure, so that a dead apiserver is not called a thousand times a second.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);
/// Time allowed for the store to respond again, and for the watch to report the last write.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Log of one writer. Each write puts the next number into the writer's object.
#[derive(Default)]
struct WriterLog {
    /// Highest number that the apiserver has confirmed.
    acknowledged: u64,
    confirmed: u64,
    /// Numbers of the writes that returned an error. They may have taken effect.
    unknown: BTreeSet<u64>,
    longest_wait: Duration,
    /// Message of the first failure.
    failure: Option<String>,
    problems: Vec<String>,
}

pub(crate) struct Checker {
    access: Arc<ApiserverAccess>,
    label: String,
    stop: Arc<AtomicBool>,
    writers: Vec<JoinHandle<WriterLog>>,
    watcher: JoinHandle<WatchLog>,
    /// Sum of the last numbers that the watch has reported for each writer.
    reported: Arc<AtomicU64>,
    expected: Arc<AtomicU64>,
}

#[derive(Default)]
struct WatchLog {
    numbers: [Vec<u64>; WRITERS],
    lists: u64,
    problems: Vec<String>,
}

impl WatchLog {
    /// Records an object. A list may repeat a known number, but an event may not.
    fn record(&mut self, object: &Value, is_from_list: bool) {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let writer = name.rsplit_once('-').and_then(|(_, writer)| writer.parse::<usize>().ok());
        let (Some(writer), Some((number, _))) = (writer, parse_counter(object)) else { return };

        let numbers = &mut self.numbers[writer];
        if !is_from_list || numbers.last().is_none_or(|last| *last < number) {
            numbers.push(number);
        }
    }
}

/// The result of a checker, for the report of a step.
pub(crate) struct Summary {
    pub writes: u64,
    pub failed: usize,
    pub longest_wait: Duration,
    /// Message of the first failure.
    pub failure: Option<String>,
    pub problems: Vec<String>,
}

fn object_name(label: &str, writer: usize) -> String {
    format!("{label}-{writer}")
}

/// Starts a checker. Each needs its own `label`, because the objects are not deleted.
pub(crate) async fn start(access: &Arc<ApiserverAccess>, label: String) -> Result<Checker, String> {
    let mut api = ApiClient::new(access);
    for writer in 0..WRITERS {
        let object = json!({
            "metadata": {"name": object_name(&label, writer), "labels": {"checker": label}},
            "data": {"n": "0"},
        });
        let response = api.post(CONFIG_MAPS, &object).await?;
        if !response.is_success() {
            return Err(response.message().to_owned());
        }
    }

    let stop = Arc::new(AtomicBool::new(false));
    let reported = Arc::new(AtomicU64::new(0));
    let expected = Arc::new(AtomicU64::new(u64::MAX));

    let mut writers = Vec::new();
    for writer in 0..WRITERS {
        let api = ApiClient::new(access);
        writers.push(tokio::spawn(run_writer(api, label.clone(), writer, Arc::clone(&stop))));
    }
    let watcher = tokio::spawn(run_watcher(
        Arc::clone(access),
        label.clone(),
        Arc::clone(&reported),
        Arc::clone(&expected),
    ));

    Ok(Checker { access: Arc::clone(access), label, stop, writers, watcher, reported, expected })
}

/// The number in an object, and the object's revision.
fn parse_counter(object: &Value) -> Option<(u64, String)> {
    let revision = object["metadata"]["resourceVersion"].as_str()?.to_owned();
    Some((object["data"]["n"].as_str()?.parse().ok()?, revision))
}

async fn run_writer(
    mut api: ApiClient,
    label: String,
    writer: usize,
    stop: Arc<AtomicBool>,
) -> WriterLog {
    let path = format!("{CONFIG_MAPS}/{}", object_name(&label, writer));
    let mut written = WriterLog::default();
    let mut revision = String::new();
    let mut next = 1;
    let mut waiting_since = Instant::now();

    while !stop.load(Ordering::Relaxed) {
        if revision.is_empty() {
            // After a failure, the writer first reads the current number and revision.
            let found = api.get(&path).await.ok().filter(|response| response.is_success());
            let Some((number, found_revision)) =
                found.and_then(|response| parse_counter(&response.body))
            else {
                sleep(PAUSE_AFTER_FAILURE).await;
                continue;
            };

            if number < written.acknowledged {
                let problem = format!(
                    "writer {writer}: {number} after {} was acknowledged",
                    written.acknowledged
                );
                written.problems.push(problem);
            }

            revision = found_revision;
        }

        let change = json!({
            "metadata": {"name": object_name(&label, writer), "labels": {"checker": label}, "resourceVersion": revision},
            "data": {"n": next.to_string()},
        });
        match api.put(&path, &change).await {
            Ok(response) if response.is_success() => {
                written.acknowledged = next;
                written.confirmed += 1;
                revision =
                    parse_counter(&response.body).map_or(String::new(), |(_, revision)| revision);
                written.longest_wait = written.longest_wait.max(waiting_since.elapsed());

                sleep(WRITE_INTERVAL).await;
                waiting_since = Instant::now();
            }
            other => {
                let failure =
                    other.map_or_else(|error| error, |response| response.message().to_owned());
                written.failure.get_or_insert(failure);
                written.unknown.insert(next);

                revision.clear();
                sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
        next += 1;
    }

    written.longest_wait = written.longest_wait.max(waiting_since.elapsed());
    written
}

/// Lists and watches as Kubernetes clients do. After a disconnect, the watch resumes from the last
/// revision. It relists only if the apiserver demands it.
async fn run_watcher(
    access: Arc<ApiserverAccess>,
    label: String,
    reported: Arc<AtomicU64>,
    expected: Arc<AtomicU64>,
) -> WatchLog {
    let mut watched = WatchLog::default();
    let mut api = ApiClient::new(&access);
    let selected = format!("{CONFIG_MAPS}?labelSelector=checker%3D{label}");
    let mut revision = String::new();

    let is_done = || reported.load(Ordering::Relaxed) >= expected.load(Ordering::Relaxed);
    while !is_done() {
        if revision.is_empty() {
            let list = api.get(&selected).await.ok().filter(|response| response.is_success());
            let Some(list) = list else {
                sleep(PAUSE_AFTER_FAILURE).await;
                continue;
            };

            watched.lists += 1;
            revision = list.body["metadata"]["resourceVersion"].as_str().unwrap_or("0").to_owned();
            for object in list.body["items"].as_array().into_iter().flatten() {
                watched.record(object, true);
            }
        }

        let path =
            format!("{selected}&watch=1&allowWatchBookmarks=true&resourceVersion={revision}");
        let Ok(mut watch) = Watch::open(&access, &path).await else {
            sleep(PAUSE_AFTER_FAILURE).await;
            continue;
        };

        while !is_done() {
            // If the watch is quiet, the last write may have been reported already.
            let Ok(event) = timeout(PAUSE_AFTER_FAILURE, watch.next()).await else { continue };
            let Some(event) = event else { break };
            if event["type"] == "ERROR" {
                println!("  the watch relists: {}", event["object"]["message"]);
                revision.clear();
                break;
            }

            let object = &event["object"];
            let found_revision = object["metadata"]["resourceVersion"].as_str().unwrap_or("0");
            if found_revision.parse::<u64>().unwrap_or(0) < revision.parse().unwrap_or(0) {
                watched.problems.push(format!(
                    "the watch went back from revision {revision} to {found_revision}"
                ));
            }
            revision = found_revision.to_owned();

            if event["type"] != "BOOKMARK" {
                watched.record(object, false);
            }

            let last_number = |numbers: &Vec<u64>| numbers.last().copied().unwrap_or(0);
            reported.store(watched.numbers.iter().map(last_number).sum(), Ordering::Relaxed);
        }
    }
    watched
}

impl Checker {
    pub(crate) async fn finish(self) -> Result<Summary, String> {
        self.stop.store(true, Ordering::Relaxed);

        let mut logs = Vec::new();
        for writer in self.writers {
            logs.push(writer.await.map_err(|error| error.to_string())?);
        }

        let stored = read_stored_numbers(&self.access, &self.label).await?;
        self.expected.store(stored.iter().sum(), Ordering::Relaxed);
        let Ok(watched) = timeout(SETTLE_TIMEOUT, self.watcher).await else {
            let reported = self.reported.load(Ordering::Relaxed);
            return Err(format!("the watch is stuck: it has reported {reported} of {stored:?}"));
        };
        let watched = watched.map_err(|error| error.to_string())?;

        let mut problems = watched.problems.clone();
        for (writer, log) in logs.iter().enumerate() {
            problems.extend(log.problems.clone());
            let found = log.check(stored[writer], &watched.numbers[writer], watched.lists);
            problems.extend(found.iter().map(|problem| format!("writer {writer}: {problem}")));
        }

        Ok(Summary {
            writes: logs.iter().map(|log| log.confirmed).sum(),
            failed: logs.iter().map(|log| log.unknown.len()).sum(),
            longest_wait: logs.iter().map(|log| log.longest_wait).max().unwrap_or_default(),
            failure: logs.iter().find_map(|log| log.failure.clone()),
            problems,
        })
    }
}

/// The number that each writer's object has now.
async fn read_stored_numbers(
    access: &Arc<ApiserverAccess>,
    label: &str,
) -> Result<Vec<u64>, String> {
    let mut api = ApiClient::new(access);
    let mut numbers = Vec::new();
    for writer in 0..WRITERS {
        let path = format!("{CONFIG_MAPS}/{}", object_name(label, writer));
        let counter = crate::control_plane::wait_for(
            "a response from the apiserver",
            SETTLE_TIMEOUT,
            async || {
                let response = api.get(&path).await?;
                parse_counter(&response.body).ok_or_else(|| response.message().to_owned())
            },
        );

        let (number, _) = counter.await?;
        numbers.push(number);
    }
    Ok(numbers)
}

impl WriterLog {
    /// Compares the writes with the stored number, and with those that the watch has reported.
    fn check(&self, stored: u64, reported: &[u64], lists: u64) -> Vec<String> {
        let mut problems = Vec::new();
        if stored != self.acknowledged && !self.unknown.contains(&stored) {
            problems.push(format!("{} was acknowledged, {stored} is stored", self.acknowledged));
        }
        if let Some(pair) = reported.windows(2).find(|pair| pair[0] >= pair[1]) {
            problems.push(format!("the watch reported {} after {}", pair[1], pair[0]));
        }

        // After a second list, the watch may have missed numbers, and only the newest one is
        // required.
        if lists == 1 {
            let first = reported.first().copied().unwrap_or(1);
            let accounted: BTreeSet<&u64> = reported.iter().chain(&self.unknown).collect();
            let missing = (first..=self.acknowledged).find(|number| !accounted.contains(number));
            problems.extend(missing.map(|number| format!("the watch never reported {number}")));
        }
        problems
    }
}
