//! `scrub`: makes members verify their files, one member at a time.

use std::time::{Duration, Instant};

use norn_client::{Code, method};
use norn_command::exit::{CommandError, CommandResult, bad_args, failed};
use norn_go as go;
use norn_proto::etcdserverpb as pb;
use norn_proto::nornpb::damaged_file::Outcome as Repair;
use norn_proto::nornpb::{ScrubRequest, ScrubResponse};

use super::endpoint::endpoints;
use crate::connect::{CallFailure, Client};
use crate::context::Context;

/// Time for a member to come back with a rebuilt store. It imports a database of the largest quota
/// in a few minutes.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const RESTART_POLL: Duration = Duration::from_millis(200);

/// Why one member is not known to be intact.
#[derive(Debug, thiserror::Error)]
enum ScrubError {
    #[error("{}", .0.message)]
    Connect(CommandError),
    #[error("it runs etcd or an older Norn, or is a proxy")]
    Unsupported,
    #[error("{}", .0.with_cause())]
    Call(CallFailure),
    #[error("it has not come back from its restart: {}", .0.with_cause())]
    NotRestarted(CallFailure),
    #[error("{left} of {files} files are not repaired")]
    Unrepaired { left: usize, files: u64 },
}

pub(super) async fn scrub(context: &Context) -> CommandResult {
    if !context.line.args.is_empty() {
        return bad_args(
            "scrub takes no arguments: name the members with --endpoints or --cluster",
        );
    }

    let mut failures = 0;
    for endpoint in endpoints(context).await? {
        if let Err(error) = scrub_member(context, &endpoint).await {
            eprintln!("Failed to scrub member[{endpoint}]: {error}");
            failures += 1;
        }
    }
    if failures > 0 { failed("") } else { Ok(()) }
}

async fn scrub_member(context: &Context, endpoint: &str) -> Result<(), ScrubError> {
    let connect = async || Client::with_endpoints(&context.config, vec![endpoint.to_owned()]).await;
    let client = connect().await.map_err(ScrubError::Connect)?;

    let start = Instant::now();
    let mut report = scrub_once(&client, context, endpoint).await?;
    // The next member must not restart before this one is back.
    if report.damaged.iter().any(|file| file.outcome() == Repair::Restarting) {
        println!("Waiting for member[{endpoint}] to restart. Its log shows the progress.");
        wait_for_restart(&client).await?;
        report = scrub_once(&client, context, endpoint).await?;
    }

    let left = report.damaged.iter().filter(|file| file.outcome() != Repair::Rewritten).count();
    if left > 0 {
        return Err(ScrubError::Unrepaired { left, files: report.files });
    }

    let files = report.files;
    let size = go::format_size(report.bytes);
    let took = go::format_duration(start.elapsed());
    println!("Finished scrubbing member[{endpoint}]: {files} files, {size}. took {took}");
    Ok(())
}

async fn scrub_once(
    client: &Client,
    context: &Context,
    endpoint: &str,
) -> Result<ScrubResponse, ScrubError> {
    // A scrub takes as long as reading all data slowly.
    let client = if context.config.command_timeout_set {
        norn_client::Client::clone(client)
    } else {
        client.without_response_timeout()
    };

    let report = client.call(&method::SCRUB, &ScrubRequest {}).await.map_err(|error| {
        let failure = CallFailure::from(error);
        match failure.0.code {
            Code::Unimplemented => ScrubError::Unsupported,
            _ => ScrubError::Call(failure),
        }
    })?;

    for file in &report.damaged {
        let outcome = match file.outcome() {
            Repair::Rewritten => "repaired from memory",
            Repair::Restarting => "the member restarts to rebuild its store",
            Repair::Unrepaired => "NOT repaired",
        };
        println!("Damage on member[{endpoint}], {outcome}: {}", file.error);
    }
    Ok(report)
}

/// Waits until the member responds again. It has stopped accepting requests when the response of
/// the scrub arrives.
async fn wait_for_restart(client: &Client) -> Result<(), ScrubError> {
    let start = Instant::now();
    loop {
        tokio::time::sleep(RESTART_POLL).await;
        match norn_client::Client::call(client, &method::STATUS, &pb::StatusRequest {}).await {
            Ok(_) => return Ok(()),
            Err(error) if start.elapsed() >= RESTART_TIMEOUT => {
                return Err(ScrubError::NotRestarted(error.into()));
            }
            Err(_) => {}
        }
    }
}
