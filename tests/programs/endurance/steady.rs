//! Locks, watches and leases that `norn-client` holds while faults are injected.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use norn_client::{Client, Compare, Error, LeaseKeepAlive, Session};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const LOCKS: usize = 20;
const WATCHES: usize = 1_000;
const LEASES: usize = 50;
const TTL: Duration = Duration::from_secs(10);
/// Delay between writes. It keeps a thousand watches busy without saturating the machine.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Default)]
struct Stats {
    is_over: AtomicBool,
    /// Number of holders of each lock and election. More than one is an error.
    held: Vec<AtomicUsize>,
    taken: AtomicUsize,
    twice: AtomicUsize,
    lost: AtomicUsize,
    events: AtomicUsize,
    gaps: AtomicUsize,
    ended: AtomicUsize,
    leases_ended: AtomicUsize,
    unknown: AtomicUsize,
}

pub(crate) async fn run(endpoints: &str, time: Duration) -> ExitCode {
    let client = Client::new(endpoints).expect("endpoints");
    let workload = Workload::start(&client, WATCHES, 1).await;
    println!("ready");
    norn_tests::program::exit_code(workload.run(time).await)
}

/// The locks, elections, watches and leases of one client.
pub(crate) struct Workload {
    client: Client,
    stats: Arc<Stats>,
    /// The watched keys of each writer.
    keys: Vec<Vec<String>>,
    leases: Vec<LeaseKeepAlive>,
}

impl Workload {
    /// Acquires everything. The watched keys are divided among `writers` concurrent tasks.
    pub(crate) async fn start(client: &Client, watches: usize, writers: usize) -> Workload {
        let client = client.without_timeout();
        let held = (0..2 * LOCKS).map(|_| AtomicUsize::new(0)).collect();
        let stats = Arc::new(Stats { held, ..Stats::default() });

        for index in 0..2 * LOCKS {
            // The first task holds the lock for the whole time, and the second must not get it.
            for _ in 0..2 {
                tokio::spawn(hold(client.clone(), Arc::clone(&stats), index));
            }
        }

        let keys_of =
            |writer| (writer..watches).step_by(writers).map(|key| format!("steady/{key}"));
        let keys: Vec<Vec<String>> = (0..writers).map(|writer| keys_of(writer).collect()).collect();

        let watching: JoinSet<()> = keys
            .iter()
            .map(|keys| start_watches(client.clone(), Arc::clone(&stats), keys.clone()))
            .collect();
        let leases: JoinSet<_> =
            (0..LEASES).map(|index| keep_lease(client.clone(), index)).collect();

        let _ = watching.join_all().await;
        let leases = leases.join_all().await;

        while stats.taken.load(SeqCst) < 2 * LOCKS {
            sleep(PAUSE).await;
        }
        Workload { client, stats, keys, leases }
    }

    /// Writes the watched keys for this long. Prints a report, and returns whether all was well.
    pub(crate) async fn run(self, time: Duration) -> bool {
        let Workload { client, stats, keys, leases } = self;

        let until = Instant::now() + time;
        let writers: JoinSet<usize> = keys
            .into_iter()
            .map(|keys| write_rounds(client.clone(), Arc::clone(&stats), keys, until))
            .collect();
        let writes: usize = writers.join_all().await.into_iter().sum();

        let all_delivered = async {
            while stats.events.load(SeqCst) < writes {
                sleep(PAUSE).await;
            }
        };
        let missing = if timeout(TTL, all_delivered).await.is_err() {
            writes - stats.events.load(SeqCst)
        } else {
            0
        };

        stats.is_over.store(true, SeqCst);
        let leased = client.range(norn_client::prefix("leased/")).await.expect("a response");
        stats.leases_ended.store(leases.len() - leased.count as usize, SeqCst);

        report(&stats, writes, missing)
    }
}

async fn start_watches(client: Client, stats: Arc<Stats>, keys: Vec<String>) {
    for key in keys {
        client.put(&key, "0").await.expect("a response");
        let watch = client.watch(key).await.expect("a watch");
        tokio::spawn(check_watch(watch, Arc::clone(&stats)));
    }
}

async fn keep_lease(client: Client, index: usize) -> LeaseKeepAlive {
    let lease = client.grant(TTL).await.expect("a response");
    client.put(format!("leased/{index}"), "").lease(lease).await.expect("a response");
    client.keep_alive(lease)
}

/// Increments each key in turn. Returns the number of writes.
async fn write_rounds(
    client: Client,
    stats: Arc<Stats>,
    keys: Vec<String>,
    until: Instant,
) -> usize {
    let mut round = 0;
    while Instant::now() < until {
        for key in &keys {
            // Each write is conditional on the previous value, so it is safe to retry.
            let write = client.txn().when(Compare::value(key).is(round.to_string()));
            let write = write.then(client.put(key, (round + 1).to_string()));
            if write.idempotent().await.is_err() {
                stats.unknown.fetch_add(1, SeqCst);
            }
            sleep(PAUSE).await;
        }
        round += 1;
    }
    keys.len() * round
}

fn report(stats: &Stats, writes: usize, missing: usize) -> bool {
    let load = |count: &AtomicUsize| count.load(SeqCst);
    println!("locks and elections: {} lost, {} held twice", load(&stats.lost), load(&stats.twice));
    println!(
        "watches: {} of {writes} events received, {missing} missing, {} out of order or repeated, {} watches ended",
        load(&stats.events),
        load(&stats.gaps),
        load(&stats.ended)
    );
    println!("leases: {} of {LEASES} ended", load(&stats.leases_ended));
    println!("writes with an unknown outcome: {}", load(&stats.unknown));

    let faults =
        [&stats.lost, &stats.twice, &stats.gaps, &stats.ended, &stats.leases_ended, &stats.unknown];
    missing == 0 && faults.iter().all(|count| load(count) == 0)
}

async fn hold(client: Client, stats: Arc<Stats>, index: usize) {
    while !stats.is_over.load(SeqCst) {
        let session = client.session(TTL).await.expect("a response");
        if let Err(error) = hold_once(&session, &stats, index).await {
            assert_eq!(error, Error::SessionLost);
        }
        if !stats.is_over.load(SeqCst) {
            stats.lost.fetch_add(1, SeqCst);
        }
    }
}

/// Takes a lock, or wins an election, and keeps it until it is lost.
async fn hold_once(session: &Session, stats: &Stats, index: usize) -> Result<(), Error> {
    let count_acquisition = || {
        stats.taken.fetch_add(1, SeqCst);
        if stats.held[index].fetch_add(1, SeqCst) > 0 {
            stats.twice.fetch_add(1, SeqCst);
        }
    };

    if index < LOCKS {
        let lock = session.lock(format!("lock/{index}")).await?;
        count_acquisition();
        lock.lost().await;
    } else {
        let leadership = session.campaign(format!("election/{index}"), "").await?;
        count_acquisition();
        leadership.lost().await;
    }

    stats.held[index].fetch_sub(1, SeqCst);
    Ok(())
}

async fn check_watch(mut watch: norn_client::Watch, stats: Arc<Stats>) {
    let mut last = 0;
    while let Some(Ok(changes)) = watch.next().await {
        for event in changes.events {
            let value: usize = event.kv.value_text().parse().expect("a number");
            if value != last + 1 {
                stats.gaps.fetch_add(1, SeqCst);
            }
            last = value;
            stats.events.fetch_add(1, SeqCst);
        }
    }
    stats.ended.fetch_add(1, SeqCst);
}
