//! The reasons why a benchmark cannot be completed.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use norn_load::error::LoadError;
use norn_load::status::CallFailure;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Call(#[from] CallFailure),
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    #[error(transparent)]
    Client(#[from] norn_client::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error(transparent)]
    Http2(#[from] h2::Error),
    #[error("HTTP status {0}")]
    HttpStatus(http::StatusCode),
    #[error(transparent)]
    WebSocket(#[from] Box<tokio_tungstenite::tungstenite::Error>),
    #[error("the server has ended a stream")]
    StreamEnded,
    #[error("the server has cancelled a watch: {0}")]
    WatchCancelled(String),
    #[error("{actual} {what} instead of {expected}")]
    WrongCount { what: &'static str, actual: usize, expected: usize },
    #[error("not finished within {0:?}")]
    RowTimeout(std::time::Duration),
    #[error("invalid JSON: {0}")]
    Json(#[source] serde_json::Error),
    #[error("not the results of a comparison")]
    NotResults,
    #[error("a thread of the load generator panicked")]
    ThreadPanicked,
    #[error("{count} connections at once: {source}")]
    Handshakes { count: usize, source: io::Error },
    #[error("{endpoint}: {source}")]
    Metrics { endpoint: String, source: io::Error },
    #[error("no free port on 127.0.0.1: {0}")]
    NoFreePort(#[source] io::Error),
    #[error("cannot start a proxy: {0}")]
    Proxy(#[source] io::Error),
    #[error("{}: {source}", binary.display())]
    Spawn { binary: PathBuf, source: io::Error },
    #[error("{member} exited before it was ready: {last_log_line}")]
    Exited { member: String, last_log_line: String },
    #[error("{name}: {output}")]
    Program { name: String, output: String },
    #[error("server is not ready in time")]
    NotReady,
    #[error("no member is the leader")]
    NoLeader,
    #[error("no linearizable read within a minute")]
    NoFirstRead,
    #[error("{workload}: nothing succeeded: {errors:?}")]
    NothingSucceeded { workload: String, errors: BTreeMap<String, u64> },
    #[error("--only: no scenario contains {part:?}:\n{}", scenarios.join("\n"))]
    UnknownScenario { part: String, scenarios: Vec<String> },
}
