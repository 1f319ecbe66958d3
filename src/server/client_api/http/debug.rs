//! Debug pages, as etcd has them: variables on every client URL, and the paths of Go's profiler
//! with `--enable-pprof`.

use std::time::Duration;

use http::header::CONTENT_DISPOSITION;
use http::{HeaderValue, Method, Response, Uri};
use norn_raft::{ProgressState, Role};
use serde_json::{Map, Value, json};

use super::paths;
use super::profiles::{INSTANT_PROFILES, InstantProfile, proc_status_bytes};
use crate::config::MemberConfig;
use crate::connections::reply::{Body, PLAIN, page};
use crate::event_loop::Core;
use crate::platform::runtime::profile::Sampling;
use crate::platform::runtime::time;
use crate::routes::pages::DebugPage;
use crate::routes::{self, table};

const HTML: &str = "text/html; charset=utf-8";
const PPROF: &str = "/debug/pprof/";
/// Default duration of a profile, as in Go, and the maximum. Profiling uses memory and constantly
/// interrupts the thread.
const PROFILE_SECONDS: u64 = 30;
const PROFILE_SECONDS_MAX: u64 = 600;
/// The flags whose values give access to the cluster, or to its discovery service.
const SECRET_FLAGS: &[&str] =
    &["discovery-password", "discovery-user", "discovery-token", "initial-cluster-token"];
const PPROF_PAGES: &[(&str, &str)] = &[
    ("cmdline", "The command line of this process"),
    ("profile", "CPU profile, over the seconds given as ?seconds=N: go tool pprof reads it"),
    ("symbol", "Looks up no program counters: profiles have names"),
];

/// Serves a debug page. `None` if there is no such page.
pub(crate) async fn serve_page(
    core: &Core,
    config: &MemberConfig,
    uri: &Uri,
) -> Option<Response<Body>> {
    let path = uri.path();
    let query = uri.query().unwrap_or_default();
    let (route, _) = routes::find(table::DEBUG, &Method::GET, path).ok()?;

    let is_enabled = match route.page {
        DebugPage::Variables => true,
        DebugPage::Requests | DebugPage::Events => config.is_debugging,
        _ => config.pprof || config.is_debugging,
    };
    if !is_enabled {
        return None;
    }

    Some(match route.page {
        DebugPage::Variables => page(200, "application/json; charset=utf-8", expvar_json(core)),
        DebugPage::Requests => page(200, HTML, html_table(path, &request_table_rows(core))),
        DebugPage::Events => page(200, HTML, html_table(path, "")),
        DebugPage::Index => page(200, HTML, pprof_index()),
        DebugPage::CommandLine => page(200, PLAIN, arguments().join("\0")),
        // The response of a Go program without symbols.
        DebugPage::Symbol => page(200, PLAIN, "num_symbols: 0\n"),
        DebugPage::CpuProfile => profile(query).await,
        // Traces exist only in Go's runtime.
        DebugPage::Trace => {
            page(501, PLAIN, format!("Norn makes no trace: there is {PPROF}profile.\n"))
        }
        DebugPage::InstantProfile => {
            let name = path.strip_prefix(PPROF)?;
            let snapshot = InstantProfile::take(name, core)?;
            if wants_text(query) {
                page(200, PLAIN, snapshot.to_text())
            } else {
                attachment(name, snapshot.to_pprof())
            }
        }
    })
}

/// Measures where CPU time goes, for `seconds` of the query.
pub(crate) async fn profile(query: &str) -> Response<Body> {
    // As in Go, a value that is not a number counts as missing.
    let seconds = query_number(query, "seconds").filter(|seconds| *seconds > 0);
    let seconds = seconds.map_or(PROFILE_SECONDS, i64::unsigned_abs);
    if seconds > PROFILE_SECONDS_MAX {
        let text = format!("profile duration exceeds {PROFILE_SECONDS_MAX} seconds\n");
        return page(400, PLAIN, text);
    }

    let sampled = match Sampling::begin() {
        Err(error) => Err(error),
        Ok(sampling) => {
            time::sleep(Duration::from_secs(seconds)).await;
            sampling.into_file().await
        }
    };

    match sampled {
        Ok(file) => attachment("profile", file),
        Err(error) => {
            let mut response =
                page(500, PLAIN, format!("Could not enable CPU profiling: {error}\n"));
            response.headers_mut().insert("x-go-pprof", HeaderValue::from_static("1"));
            response
        }
    }
}

/// The command line, as anybody may see it.
fn arguments() -> Vec<String> {
    let all: Vec<_> = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
    crate::log::arguments::hide(&all, SECRET_FLAGS)
}

fn attachment(name: &str, profile: Vec<u8>) -> Response<Body> {
    let mut response = page(200, "application/octet-stream", profile);
    if let Ok(name) = HeaderValue::try_from(format!("attachment; filename=\"{name}\"")) {
        response.headers_mut().insert(CONTENT_DISPOSITION, name);
    }
    response
}

/// Whether the query has `debug=1` or more, which asks for text instead of a file.
fn wants_text(query: &str) -> bool {
    query_number(query, "debug").is_some_and(|level| level != 0)
}

fn query_number(query: &str, name: &str) -> Option<i64> {
    paths::query_values(query, name).first()?.parse().ok()
}

fn pprof_index() -> String {
    let row = |(name, what): &(&str, &str)| {
        format!("<tr><td><a href='{name}'>{name}</a></td><td>{what}</td></tr>\n")
    };
    let rows: String = PPROF_PAGES.iter().chain(INSTANT_PROFILES).map(row).collect();
    html_table(PPROF, &rows)
}

/// A table with the number of requests per method, and how they ended.
fn request_table_rows(core: &Core) -> String {
    let mut rows =
        String::from("<tr><th>request</th><th>active</th><th>OK</th><th>failed</th></tr>\n");
    for counts in core.grpc_metrics.borrow().call_counts() {
        let service = counts.labels.service;
        let method = counts.labels.method;
        let active = counts.started.saturating_sub(counts.ok + counts.failed);
        rows.push_str(&format!(
            "<tr><td>{service}/{method}</td><td>{active}</td><td>{}</td><td>{}</td></tr>\n",
            counts.ok, counts.failed
        ));
    }
    rows
}

fn html_table(title: &str, rows: &str) -> String {
    format!(
        "<html>\n<head>\n<title>{title}</title>\n</head>\n<body>\n{title}\n<table>\n{rows}</table>\n\
         </body>\n</html>\n"
    )
}

/// The variables of Go's `expvar`, as JSON. `memstats` describes Go's runtime; here it holds the
/// system's figures for the process.
fn expvar_json(core: &Core) -> String {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let limit = limit.unwrap_or(u64::MAX);
    let resident = proc_status_bytes("VmRSS:");
    let heap = proc_status_bytes("RssAnon:");
    let memory = json!({ "Alloc": heap, "Sys": resident, "HeapAlloc": heap, "HeapInuse": heap });
    let arguments = Value::from(arguments());
    let raft = raft_status_json(core);

    format!(
        "{{\n\"cmdline\": {arguments},\n\"file_descriptor_limit\": {limit},\n\"memstats\": {memory},\n\
         \"raft.status\": {raft}\n}}\n"
    )
}

fn raft_status_json(core: &Core) -> String {
    core.with_node(|node| {
        let status = node.raft().status();
        let role = match status.role {
            Role::Leader => "StateLeader",
            Role::Follower => "StateFollower",
            Role::Candidate => "StateCandidate",
            Role::PreCandidate => "StatePreCandidate",
        };

        let mut progress = Map::new();
        if status.role == Role::Leader {
            for (id, peer) in node.raft().progress() {
                let state = match peer.state {
                    ProgressState::Probe => "StateProbe",
                    ProgressState::Replicate => "StateReplicate",
                    ProgressState::Snapshot => "StateSnapshot",
                };
                let matched = peer.matched.0;
                let next = peer.next.0;
                let peer = json!({ "match": matched, "next": next, "state": state });
                progress.insert(format!("{:x}", id.0), peer);
            }
        }

        let hex = |id: norn_raft::NodeId| format!("{:x}", id.0);
        let hard = status.hard_state;
        format!(
            "{{\"id\":\"{}\",\"term\":{},\"vote\":\"{}\",\"commit\":{},\"lead\":\"{}\",\
             \"raftState\":\"{role}\",\"applied\":{},\"progress\":{},\"leadtransferee\":\"{}\"}}",
            hex(status.id),
            hard.term.0,
            hex(hard.vote),
            hard.commit.0,
            hex(status.leader),
            node.applied(),
            Value::from(progress),
            hex(status.leader_transferee),
        )
    })
}
