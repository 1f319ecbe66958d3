//! Locks, watches and leases that the `etcd-client` crate holds while members are killed, written
//! as its documentation recommends. `norn-check endurance` does the same with `norn-client`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use etcd_client::*;
use tokio::time::sleep;

const LOCKS: usize = 20;
const WATCHES: usize = 1_000;
const LEASES: usize = 50;
const TTL: i64 = 10;
const PAUSE: Duration = Duration::from_millis(2);
const PUTS: usize = 40_000;
const TASKS: usize = 16;
/// Number of events that the watches get, as in `norn-check endurance`.
const EVENTS: usize = 5_000;
const COST_WATCHES: usize = 20;

#[derive(Default)]
struct Stats {
    is_over: AtomicBool,
    taken: AtomicUsize,
    lost: AtomicUsize,
    events: AtomicUsize,
    ended: AtomicUsize,
    unknown: AtomicUsize,
}

async fn connect(endpoints: &str) -> Client {
    let endpoints: Vec<&str> = endpoints.split(',').collect();
    Client::connect(endpoints, None).await.expect("a connection")
}

/// Renews a lease until the stream or the lease ends.
async fn renew(client: &mut Client, id: i64) {
    let Ok((mut keeper, mut responses)) = client.lease_keep_alive(id).await else { return };
    while keeper.keep_alive().await.is_ok() {
        match responses.message().await {
            Ok(Some(response)) if response.ttl() > 0 => {
                sleep(Duration::from_secs(TTL as u64 / 3)).await
            }
            _ => return,
        }
    }
}

pub async fn endure(endpoints: &str, time: Duration) {
    let mut client = connect(endpoints).await;
    let seen = Arc::new(Stats::default());
    for place in 0..2 * LOCKS {
        let mut client = client.clone();
        let seen = Arc::clone(&seen);
        tokio::spawn(async move {
            let id = client.lease_grant(TTL, None).await.expect("a response").id();
            if place < LOCKS {
                let options = LockOptions::new().with_lease(id);
                client.lock(format!("lock/{place}"), Some(options)).await.expect("a lock");
            } else {
                client.campaign(format!("election/{place}"), "", id).await.expect("a win");
            }
            seen.taken.fetch_add(1, SeqCst);
            renew(&mut client, id).await;
            if !seen.is_over.load(SeqCst) {
                seen.lost.fetch_add(1, SeqCst);
            }
        });
    }
    for key in 0..WATCHES {
        client.put(format!("steady/{key}"), "0", None).await.expect("a response");
        let mut stream = client.watch(format!("steady/{key}"), None).await.expect("a watch");
        let seen = Arc::clone(&seen);
        tokio::spawn(async move {
            while let Ok(Some(response)) = stream.message().await {
                seen.events.fetch_add(response.events().len(), SeqCst);
            }
            seen.ended.fetch_add(1, SeqCst);
        });
    }
    for place in 0..LEASES {
        let id = client.lease_grant(TTL, None).await.expect("a response").id();
        let options = PutOptions::new().with_lease(id);
        client.put(format!("leased/{place}"), "", Some(options)).await.expect("a response");
        let mut client = client.clone();
        tokio::spawn(async move { renew(&mut client, id).await });
    }
    while seen.taken.load(SeqCst) < 2 * LOCKS {
        sleep(PAUSE).await;
    }
    println!("ready");
    let until = Instant::now() + time;
    let mut all = 0;
    while Instant::now() < until {
        for key in 0..WATCHES {
            all += 1;
            if client.put(format!("steady/{key}"), all.to_string(), None).await.is_err() {
                seen.unknown.fetch_add(1, SeqCst);
            }
            sleep(PAUSE).await;
        }
    }
    sleep(Duration::from_secs(TTL as u64)).await;
    seen.is_over.store(true, SeqCst);
    let options = GetOptions::new().with_prefix().with_count_only();
    let there = client.get("leased/", Some(options)).await.map_or(0, |response| response.count());
    let of = |count: &AtomicUsize| count.load(SeqCst);
    println!("locks and elections: {} lost", of(&seen.lost));
    println!(
        "watches: {} of {all} events received, {} watches ended",
        of(&seen.events),
        of(&seen.ended)
    );
    println!("leases: {} of {LEASES} ended", LEASES as i64 - there);
    println!("writes with an unknown outcome: {}", of(&seen.unknown));
}

/// CPU time of this process in microseconds.
fn cpu_time_us() -> f64 {
    let tasks = std::fs::read_dir("/proc/self/task").expect("Linux");
    let time = |task: std::io::Result<std::fs::DirEntry>| {
        let text = std::fs::read_to_string(task.ok()?.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse::<f64>().ok()
    };
    tasks.filter_map(time).sum::<f64>() / 1000.0
}

pub async fn cost(endpoints: &str) {
    let client = connect(endpoints).await;
    let began = cpu_time_us();
    let tasks = (0..TASKS).map(|task| {
        let mut client = client.clone();
        tokio::spawn(async move {
            for number in 0..PUTS / TASKS {
                let key = format!("cost/{task}/{}", number % 1000);
                client.put(key, [b'x'; 100], None).await.expect("a response");
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.expect("no panic");
    }
    println!("a put: {:.2} us of CPU time", (cpu_time_us() - began) / PUTS as f64);
    let mut streams = Vec::new();
    for _ in 0..COST_WATCHES {
        streams.push(client.clone().watch("cost/event", None).await.expect("a watch"));
    }
    let began = cpu_time_us();
    println!("ready");
    let tasks = streams.into_iter().map(|mut stream| {
        tokio::spawn(async move {
            let mut count = 0;
            while count < EVENTS {
                let response = stream.message().await.expect("no error").expect("no end");
                count += response.events().len();
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.expect("no panic");
    }
    let count = (EVENTS * COST_WATCHES) as f64;
    println!("an event: {:.2} us of CPU time", (cpu_time_us() - began) / count);
}
