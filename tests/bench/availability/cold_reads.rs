//! The scenario in which every read of a value misses the page cache, and takes 20 ms.

use std::time::{Duration, Instant};

use norn_load::requests::{PUT, RANGE, WATCH, encode_watch_create};
use norn_load::wire::GrpcConnection;
use norn_proto::etcdserverpb as pb;

use super::servers::{POLL, Target, require_strace};
use super::traffic::{
    Latencies, block_on, call_in_turn, data_key, data_range, fill, get_request, poll, put_request,
    quiet_client,
};
use super::{Cell, Result, Scenario, ScenarioError, Verdict, milliseconds};
use crate::local_cluster::Launch;

const READ_LATENCY: Duration = Duration::from_millis(20);
/// Pause between two reads, and between two overwrites. It keeps the load similar in both runs.
const PAUSE: Duration = Duration::from_millis(50);
/// Distance between consecutive keys. Neighbours share a block of the server's own cache.
const STRIDE: usize = 7;
const KEYS: usize = 4_000;
const VALUE_BYTES: usize = 4_000;

pub(crate) fn scenario() -> Scenario {
    let name = "every cold read takes 20 ms: puts to other keys";
    Scenario::with_one_row(name, "p99 at most 2 times the warm p99", measure)
}

fn measure(target: &Target<'_>) -> Result<Cell> {
    if !target.is_norn {
        let why = "not applicable: it reads through mmap, which strace cannot delay";
        return Err(ScenarioError::Unavailable(why.to_owned()));
    }

    // Both runs are traced, so that they differ only in the injected faults.
    let trace =
        ["-D", "-f", "-qq", "--seccomp-bpf", "--output=/dev/null", "--trace=preadv2,pread64"];
    let warm = trace.map(str::to_owned).to_vec();
    // Norn first tries a read that does not block, and repeats it if the data is not cached.
    let delay = format!("--inject=pread64:delay_enter={}ms", READ_LATENCY.as_millis());
    let cold = [&warm[..], &["--inject=preadv2:error=EAGAIN".to_owned(), delay]].concat();
    require_strace(&cold)?;

    let (warm, _) = run_traced(target, warm)?;
    let (cold, reads) = run_traced(target, cold)?;
    if reads.quantile(0.5) < READ_LATENCY {
        return Err("most reads were not delayed: the server reads in another way"
            .to_owned()
            .into());
    }

    let p99 = cold.quantile(0.99);
    let p99_warm = warm.quantile(0.99);
    let text = format!(
        "p99 {}, warm {} ({:.1} times); {} errors",
        milliseconds(p99),
        milliseconds(p99_warm),
        p99.div_duration_f64(p99_warm),
        cold.errors
    );

    let cell = Cell::new(text, Verdict::Met(cold.errors == 0 && p99 <= 2 * p99_warm));
    Ok(cell.with_time("p99", p99).with_time("warm p99", p99_warm).with_count("errors", cold.errors))
}

/// Returns the latencies of the quiet client's puts, and of the reads.
fn run_traced(target: &Target<'_>, options: Vec<String>) -> Result<(Latencies, Latencies)> {
    let wrapper = [vec!["strace".to_owned()], options].concat();
    let servers = target.start(1, Launch { wrapper, ..Launch::default() })?;
    let endpoint = &servers.endpoints()[0];
    let duration = target.plan.duration;
    let half = target.plan.scaled(KEYS / 2);

    block_on(async {
        fill(endpoint, 2 * half, usize::MAX, VALUE_BYTES).await?;
        let read = |number| (RANGE, get_request(&data_key(number * STRIDE % half)));
        let overwrite =
            |number| (PUT, put_request(&data_key(half + number * STRIDE % half), VALUE_BYTES));

        let (puts, reads, ..) = tokio::try_join!(
            quiet_client(endpoint, duration, false),
            call_in_turn(endpoint, duration, PAUSE, read),
            call_in_turn(endpoint, duration, PAUSE, overwrite),
            watch_previous_values(endpoint, duration),
        )?;
        Ok((puts, reads))
    })
}

async fn watch_previous_values(endpoint: &str, duration: Duration) -> Result<()> {
    let pb::RangeRequest { key, range_end, .. } = data_range();
    let watch = pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
    let mut connection = GrpcConnection::connect(endpoint, None).await?;
    connection.open_stream(WATCH, &encode_watch_create(watch), false);
    let began = Instant::now();
    while began.elapsed() < duration {
        if !poll(&mut connection, POLL).await?.is_empty() {
            return Err("the watch has ended".to_owned().into());
        }
    }
    Ok(())
}
