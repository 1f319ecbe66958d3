//! `endpoint version`: which server and build each endpoint runs. `Status` and `/version` report
//! the same for Norn and etcd, so this reads `/metrics`.

use std::io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable};

use futures_util::future::join_all;
use norn_command::exit::{CommandError, CommandResult, bad_args, failed};
use norn_command::table;

use super::endpoint::endpoints;
use super::metrics::{Build, Metrics};
use crate::connect::Client;
use crate::context::Context;
use crate::print::Format;

/// Why the build of an endpoint is not known.
#[derive(Debug, thiserror::Error)]
enum BuildError {
    #[error("{}", .0.message)]
    Connect(CommandError),
    #[error("cannot connect ({0}); check that the member runs")]
    Unreachable(std::io::Error),
    #[error(
        "cannot read its metrics ({0}); if the member has --listen-client-http-urls, pass that URL \
         in --endpoints"
    )]
    Fetch(std::io::Error),
    #[error("its metrics name no version; if it is a proxy, pass a member in --endpoints")]
    NoVersion,
}

pub(super) async fn version(context: &Context) -> CommandResult {
    if !matches!(context.printer.format, Format::Simple | Format::Table | Format::Json) {
        return bad_args("endpoint version supports --write-out=simple, table and json");
    }

    let endpoints = endpoints(context).await?;
    let builds = join_all(endpoints.iter().map(|endpoint| fetch_build(context, endpoint))).await;

    let mut rows = Vec::new();
    for (endpoint, build) in endpoints.iter().zip(builds) {
        match build {
            Ok(Build { server, version, commit }) => {
                rows.push(vec![endpoint.clone(), server.to_owned(), version, commit]);
            }
            Err(error) => eprintln!("Failed to get the version of endpoint {endpoint}: {error}"),
        }
    }

    print!("{}", render(context.printer.format, &rows));
    if rows.len() < endpoints.len() { failed("") } else { Ok(()) }
}

async fn fetch_build(context: &Context, endpoint: &str) -> Result<Build, BuildError> {
    let client = Client::with_endpoints(&context.config, vec![endpoint.to_owned()]).await;
    let client = client.map_err(BuildError::Connect)?;
    let page = client.http_get("/metrics").await.map_err(|error| match error.kind() {
        ConnectionRefused | HostUnreachable | NetworkUnreachable => BuildError::Unreachable(error),
        _ => BuildError::Fetch(error),
    })?;
    Metrics::parse(&page).build().ok_or(BuildError::NoVersion)
}

fn render(format: Format, rows: &[Vec<String>]) -> String {
    const COLUMNS: [&str; 4] = ["endpoint", "server", "version", "commit"];
    match format {
        Format::Json => {
            let object = |row: &Vec<String>| -> serde_json::Value {
                COLUMNS.into_iter().zip(row.iter().cloned()).collect()
            };
            format!("{}\n", rows.iter().map(object).collect::<serde_json::Value>())
        }
        Format::Table => table::render(&["ENDPOINT", "SERVER", "VERSION", "COMMIT"], rows),
        _ => rows.iter().map(|row| row.join(", ") + "\n").collect(),
    }
}
