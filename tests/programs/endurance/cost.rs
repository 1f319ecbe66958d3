//! The CPU time that `norn-client` needs per put and per event.

use std::process::ExitCode;
use std::time::Duration;

use norn_client::Client;

use crate::endurance::EVENTS;

const PUTS: usize = 40_000;
const TASKS: usize = 16;
const WATCHES: usize = 20;

/// The CPU time that this process has used.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec.cast_unsigned() as u32)
}

fn print_cost(what: &str, count: usize, began: Duration) {
    let each = (cpu_time() - began).as_secs_f64() * 1e6 / count as f64;
    println!("{what}: {each:.2} us of CPU time");
}

pub(crate) async fn run(endpoints: &str) -> ExitCode {
    let client = Client::new(endpoints).expect("endpoints");

    measure_puts(&client).await;
    measure_events(&client).await;
    ExitCode::SUCCESS
}

async fn measure_puts(client: &Client) {
    let began = cpu_time();
    let tasks = (0..TASKS).map(|task| {
        let client = client.clone();
        tokio::spawn(async move {
            for number in 0..PUTS / TASKS {
                let key = format!("cost/{task}/{}", number % 1000);
                client.put(key, [b'x'; 100].as_slice()).await.expect("a response");
            }
        })
    });

    for task in tasks.collect::<Vec<_>>() {
        task.await.expect("no panic");
    }
    print_cost("a put", PUTS, began);
}

async fn measure_events(client: &Client) {
    let mut watches = Vec::new();
    for _ in 0..WATCHES {
        watches.push(client.watch("cost/event").await.expect("a watch"));
    }

    let began = cpu_time();
    println!("ready");
    let tasks = watches.into_iter().map(|mut watch| {
        tokio::spawn(async move {
            let mut count = 0;
            while count < EVENTS {
                let changes = watch.next().await.expect("no end").expect("no error");
                count += changes.events.len();
            }
        })
    });

    for task in tasks.collect::<Vec<_>>() {
        task.await.expect("no panic");
    }
    print_cost("an event", EVENTS * WATCHES, began);
}
