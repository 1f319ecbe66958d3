//! `follow`: saves a cluster's history until it is told to stop.

use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use norn_archive::ports::{Host as _, Level};
use norn_archive::{FollowOptions, Follower};
use norn_command::exit::{self, CommandResult};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::arguments::{Arguments, failure};
use crate::metrics;
use crate::store::Access;

/// The time for saving the buffer after a signal. It is below the 30 s that Kubernetes allows.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval of the segments that let `status` tell an idle cluster from a stopped follower.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn run(args: &Arguments) -> CommandResult {
    let options = FollowOptions {
        retention: args.duration("retention")?,
        interval: args.duration("interval")?,
        snapshot_interval: args.duration("snapshot-interval")?,
        hash_interval: args.duration("hash-interval")?,
        heartbeat_interval: HEARTBEAT_INTERVAL,
        starts_with_snapshot: args.line.bool("new-snapshot"),
        ..FollowOptions::default()
    };
    let interval = options.interval;

    let listener = listen(args).await?;
    let (archive, host) = args.archive(Access::Write)?;
    // Every snapshot needs a temporary file, so report a bad directory at once.
    host.temporary_file().map_err(|error| failure(format!("{error}: set TMPDIR")))?;
    let follower = Follower::new(archive, Rc::new(args.cluster().await?), options);

    let mut terminate = signal(SignalKind::terminate()).map_err(failure)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failure)?;
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        host.log(Level::Info, "stopping", &[]);
        follower.stop();
        tokio::time::sleep(STOP_TIMEOUT).await;
    };
    let serve = async {
        if let Some(listener) = listener {
            metrics::serve(listener, &follower, interval).await;
        }
        pending().await
    };

    tokio::select! {
        result = follower.run() => result.map_err(failure),
        () = stop => exit::failed("the last changes could not be saved: the next start fetches them"),
        never = serve => never,
    }
}

async fn listen(args: &Arguments) -> CommandResult<Option<TcpListener>> {
    const FLAG: &str = "listen-metrics";
    let address = args.line.text(FLAG);
    let address = address.strip_prefix("http://").unwrap_or(address);
    if address.is_empty() {
        return Ok(None);
    }
    norn_net::dial::listen(address, false)
        .await
        .map(Some)
        .map_err(|error| args.invalid(FLAG, error))
}
