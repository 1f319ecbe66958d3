//! Locks, watches and leases that `norn-client` holds while members are killed.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use norn_client::{Client, Compare, Error, Session};
use tokio::time::{Instant, sleep, timeout};

const LOCKS: usize = 20;
const WATCHES: usize = 1_000;
const LEASES: usize = 50;
const TIME: Duration = Duration::from_secs(10);
/// Delay between writes. It keeps a thousand watches busy without saturating the machine.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Default)]
struct Seen {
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

pub async fn run(endpoints: &str, time: Duration) -> ExitCode {
    let client = Client::new(endpoints).expect("endpoints").patient();
    let held = (0..2 * LOCKS).map(|_| AtomicUsize::new(0)).collect();
    let seen = Arc::new(Seen { held, ..Seen::default() });
    for place in 0..2 * LOCKS {
        // The first task holds the lock for the whole time, and the second must not get it.
        for _ in 0..2 {
            tokio::spawn(hold(client.clone(), Arc::clone(&seen), place));
        }
    }
    for key in 0..WATCHES {
        client.put(format!("steady/{key}"), "0").await.expect("an answer");
        let watch = client.watch(format!("steady/{key}")).await.expect("a watch");
        tokio::spawn(follow(watch, Arc::clone(&seen)));
    }
    let mut leases = Vec::new();
    for place in 0..LEASES {
        let lease = client.grant(TIME).await.expect("an answer");
        client.put(format!("leased/{place}"), "").lease(lease).await.expect("an answer");
        leases.push(client.keep_alive(lease));
    }
    while seen.taken.load(SeqCst) < 2 * LOCKS {
        sleep(PAUSE).await;
    }
    println!("ready");
    let (until, mut round) = (Instant::now() + time, 0);
    while Instant::now() < until {
        for key in 0..WATCHES {
            // Each write is conditional on the previous value, so it is safe to retry.
            let key = format!("steady/{key}");
            let write = client.txn().when(Compare::value(&key).is(round.to_string()));
            let write = write.then(client.put(&key, (round + 1).to_string()));
            if write.repeatable().await.is_err() {
                seen.unknown.fetch_add(1, SeqCst);
            }
            sleep(PAUSE).await;
        }
        round += 1;
    }
    let all = WATCHES * round;
    let told = async {
        while seen.events.load(SeqCst) < all {
            sleep(PAUSE).await;
        }
    };
    let missing =
        if timeout(TIME, told).await.is_err() { all - seen.events.load(SeqCst) } else { 0 };
    seen.is_over.store(true, SeqCst);
    let there = client.range(norn_client::prefix("leased/")).await.expect("an answer").count;
    seen.leases_ended.store(LEASES - there as usize, SeqCst);
    report(&seen, all, missing)
}

fn report(seen: &Seen, all: usize, missing: usize) -> ExitCode {
    let of = |count: &AtomicUsize| count.load(SeqCst);
    println!("locks and elections: {} lost, {} held twice", of(&seen.lost), of(&seen.twice));
    println!(
        "watches: {} of {all} events received, {missing} missing, {} out of order or repeated, {} watches ended",
        of(&seen.events),
        of(&seen.gaps),
        of(&seen.ended)
    );
    println!("leases: {} of {LEASES} ended", of(&seen.leases_ended));
    println!("writes with an unknown outcome: {}", of(&seen.unknown));
    let faults =
        [&seen.lost, &seen.twice, &seen.gaps, &seen.ended, &seen.leases_ended, &seen.unknown];
    norn_tests::program::verdict(missing == 0 && faults.iter().all(|count| of(count) == 0))
}

async fn hold(client: Client, seen: Arc<Seen>, place: usize) {
    while !seen.is_over.load(SeqCst) {
        let session = client.session(TIME).await.expect("an answer");
        if let Err(error) = hold_once(&session, &seen, place).await {
            assert_eq!(error, Error::SessionLost);
        }
        if !seen.is_over.load(SeqCst) {
            seen.lost.fetch_add(1, SeqCst);
        }
    }
}

/// Takes a lock, or wins an election, and keeps it until it is lost.
async fn hold_once(session: &Session, seen: &Seen, place: usize) -> Result<(), Error> {
    let took = || {
        seen.taken.fetch_add(1, SeqCst);
        if seen.held[place].fetch_add(1, SeqCst) > 0 {
            seen.twice.fetch_add(1, SeqCst);
        }
    };
    if place < LOCKS {
        let lock = session.lock(format!("lock/{place}")).await?;
        took();
        lock.lost().await;
    } else {
        let leadership = session.campaign(format!("election/{place}"), "").await?;
        took();
        leadership.lost().await;
    }
    seen.held[place].fetch_sub(1, SeqCst);
    Ok(())
}

async fn follow(mut watch: norn_client::Watch, seen: Arc<Seen>) {
    let mut last = 0;
    while let Some(Ok(changes)) = watch.next().await {
        for event in changes.events {
            let value: usize = event.kv.value_text().parse().expect("a number");
            if value != last + 1 {
                seen.gaps.fetch_add(1, SeqCst);
            }
            last = value;
            seen.events.fetch_add(1, SeqCst);
        }
    }
    seen.ended.fetch_add(1, SeqCst);
}
