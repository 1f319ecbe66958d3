//! A map on norn-service: `norn-map member NUMBER DIRECTORY`, or `norn-map client`. It obeys lines
//! on its standard input, which `run` describes. With `TLS` set, it uses the certificates there.

use std::collections::HashMap;
use std::error::Error;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use norn_service::{Client, Config, Server, Service, Tls};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const KEYS: u64 = 100_000;
/// A write to this key gives its value to all keys.
const FILL: u64 = u64::MAX;
/// A large state keeps a member busy for longer than the default timeout.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Calls by the upper bits of their nanoseconds as an `f32`: 64 buckets for each doubling.
static LATENCIES: [AtomicU64; 1 << 14] = [const { AtomicU64::new(0) }; _];

#[derive(Default, Serialize, Deserialize)]
struct Map {
    values: HashMap<u64, ByteBuf>,
    writes: u64,
}

impl Service for Map {
    type Command = (u64, ByteBuf);
    type Output = ();
    /// A key, or `None` for the number of writes.
    type Query = Option<u64>;
    type Answer = ByteBuf;

    fn apply(&mut self, (key, value): (u64, ByteBuf), _now: Duration) {
        self.writes += 1;

        if key == FILL {
            self.values.extend((0..KEYS).map(|key| (key, value.clone())));
        } else {
            self.values.insert(key, value);
        }
    }

    fn query(&self, key: Option<u64>) -> ByteBuf {
        match key {
            Some(key) => self.values.get(&key).cloned().unwrap_or_default(),
            None => self.writes.to_string().into_bytes().into(),
        }
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Write,
    Read,
    /// A write to the worker's own key, and a wait that it ends.
    Wait,
}

#[derive(Clone, Copy)]
struct Load {
    kind: Kind,
    bytes: usize,
    keys: u64,
    until: Instant,
}

async fn work(client: Client<Map>, number: u64, load: Load) -> Result<()> {
    let mut random = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut began_at = Instant::now();

    while began_at < load.until {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let key = (random >> 33) % load.keys;

        match load.kind {
            Kind::Write => client.write((key, vec![b'x'; load.bytes].into())).await?,
            Kind::Read => assert_eq!(client.query(Some(key)).await?.len(), load.bytes),
            Kind::Wait => {
                let value = ByteBuf::from(random.to_le_bytes().repeat(load.bytes / 8));
                let wait = client.wait(Some(number), |found| (found == value).then_some(()));

                tokio::try_join!(wait, client.write((number, value.clone())))?;
            }
        }

        let now = Instant::now();
        let nanoseconds = (now - began_at).as_nanos() as u64 as f32;
        LATENCIES[nanoseconds.to_bits() as usize >> 17].fetch_add(1, Relaxed);
        began_at = now;
    }
    Ok(())
}

async fn run_load(client: &Client<Map>, workers: u64, load: Load) -> Result<String> {
    let began_at = Instant::now();
    let tasks: JoinSet<_> = (0..workers).map(|number| work(client.clone(), number, load)).collect();
    tasks.join_all().await.into_iter().collect::<Result<()>>()?;

    let seconds = began_at.elapsed().as_secs_f64();
    let counts = LATENCIES.iter().map(|count| count.swap(0, Relaxed)).enumerate();
    let counts = counts.filter(|(_, count)| *count > 0).map(|(at, count)| format!(" {at}:{count}"));

    Ok(format!("{seconds}{}", counts.collect::<String>()))
}

async fn obey(client: &Client<Map>, line: &str) -> Result<String> {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["leads"] => {
            let status = client.status().await?;
            return Ok((status.leader == Some(status.address)).to_string());
        }
        ["applied"] => return Ok(String::from_utf8(client.query(None).await?.into_vec())?),
        [kind, workers, bytes, keys, seconds] => {
            let kind = match kind {
                "write" => Kind::Write,
                "read" => Kind::Read,
                _ => Kind::Wait,
            };
            let until = Instant::now() + Duration::from_secs_f64(seconds.parse()?);
            let load = Load { kind, bytes: bytes.parse()?, keys: keys.parse()?, until };

            return run_load(client, workers.parse()?, load).await;
        }
        ["fill", bytes] => client.write((FILL, vec![b'x'; bytes.parse()?].into())).await?,
        ["snapshot"] => client.snapshot().await?,
        ["backup", file] => client.backup(file).await?,
        _ => return Err(format!("unknown line {line:?}").into()),
    }
    Ok("done".to_owned())
}

fn address(number: &str) -> String {
    format!("127.0.0.1:700{number}")
}

#[tokio::main]
async fn main() -> Result<()> {
    let tls = std::env::var("TLS").ok().map(|dir| {
        Tls::from_pem_files(
            format!("{dir}/ca.pem"),
            format!("{dir}/cert.pem"),
            format!("{dir}/key.pem"),
        )
    });
    let tls = tls.transpose()?;

    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let server = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["member", number, dir] => {
            let config = Config::new(dir, address(number)).peers([address("1")]);
            let config = tls.clone().into_iter().fold(config, Config::tls);

            Some(match number {
                "1" if !Path::new(dir).exists() => Server::<Map>::create(config).await?,
                _ => Server::open_or_join(config).await?,
            })
        }
        ["client"] => None,
        _ => return Err("usage: norn-map member NUMBER DIRECTORY | client".into()),
    };

    let client = match (&server, tls) {
        (Some(server), _) => server.client().clone(),
        (None, Some(tls)) => Client::with_tls([address("1")], tls),
        (None, None) => Client::new([address("1")]),
    };
    let client = client.with_timeout(TIMEOUT);
    println!("ready");

    // The main thread is none of the runtime's workers, so it may block.
    for line in std::io::stdin().lines() {
        println!("{}", obey(&client, &line?).await?);
    }
    Ok(())
}
