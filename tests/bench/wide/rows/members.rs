//! What a member says about itself, connections to it, and calls at a follower.

use std::time::Duration;

use futures_util::future::try_join_all;
use norn_client::{Client, Options, Tls, method};
use norn_proto::etcdserverpb as pb;

use super::{kv, leases};
use crate::production::{CERT_FILE, KEY_FILE, P256_KEY};
use crate::wide::http::HttpConnection;
use crate::wide::outcome::{Outcome, expect_at_least, expect_count};
use crate::wide::row::{Group, Row, alone, read, write};
use crate::wide::tool::{Program, Tool};
use crate::wide::trial::{Setup, Trial};

const USUAL_CONNECTIONS: usize = 50;
const USUAL_CALLS: usize = 300;

pub(super) fn groups() -> Vec<Group> {
    let member = vec![
        status(),
        member_list(1),
        alarms(),
        page("/health", "identity", 50),
        page("/readyz", "identity", 50),
        page("/version", "identity", 50),
        page("/metrics", "identity", 5),
        page("/metrics", "gzip", 5),
        connect(),
    ];
    let follower = vec![
        kv::put(),
        kv::gets("get", false),
        leases::renew(200),
        leases::time_to_live(200),
        member_list(3),
        update_member(),
    ];
    let tls = vec![
        secure_connect(),
        secure_storm(),
        secure_idle(),
        metrics_beside_connections(),
        secure_tool(),
    ];

    vec![
        Group::new("member", Setup::OneMember, member),
        Group::new("at a follower", Setup::ThreeMembers, follower),
        Group::new("mTLS", Setup::MutualTls(P256_KEY), tls),
        Group::new("mTLS with RSA", Setup::MutualTls("rsa:2048"), vec![secure_connect()]),
    ]
}

fn status() -> Row {
    read("status", async |trial| {
        let status = async |_| trial.call(method::STATUS, pb::StatusRequest {}).await;
        trial.measure_calls(trial.scaled(USUAL_CALLS), status).await
    })
}

async fn members(trial: &Trial) -> Outcome<Vec<pb::Member>> {
    let request = pb::MemberListRequest { linearizable: true };
    Ok(trial.call(method::MEMBER_LIST, request).await?.members)
}

fn member_list(count: usize) -> Row {
    read("member list", async move |trial| {
        let list = async |_| expect_count("members", members(trial).await?.len(), count);
        trial.measure_calls(trial.scaled(USUAL_CALLS), list).await
    })
}

fn update_member() -> Row {
    write("member update", async |trial| {
        let member = members(trial).await?.swap_remove(0);
        let request = pb::MemberUpdateRequest { id: member.id, peer_ur_ls: member.peer_ur_ls };

        let update = async || {
            let response = trial.call(method::MEMBER_UPDATE, request.clone()).await?;
            expect_count("members", response.members.len(), 3)
        };
        trial.measure_repeated(trial.scaled(3), update).await
    })
}

fn alarms() -> Row {
    read("alarm list", async |trial| {
        let list = async |_| {
            let response = trial.call(method::ALARM, pb::AlarmRequest::default()).await?;
            expect_count("alarms", response.alarms.len(), 0)
        };
        trial.measure_calls(trial.scaled(USUAL_CALLS), list).await
    })
}

fn page(path: &'static str, encoding: &'static str, usual_count: usize) -> Row {
    let name = if encoding == "gzip" { format!("{path} with gzip") } else { path.to_owned() };

    read(&name, async move |trial| {
        trial.measure(fetch(trial, path, encoding, trial.scaled(usual_count))).await
    })
}

async fn fetch(trial: &Trial, path: &str, encoding: &str, count: usize) -> Outcome {
    let mut connection = HttpConnection::open(&trial.address).await?;
    for _ in 0..count {
        expect_at_least("bytes of the page", connection.get(path, encoding).await?.len(), 1)?;
    }
    Ok(())
}

pub(super) fn connect() -> Row {
    read("connect and get", async |trial| {
        let connect = async |_| Ok(trial.new_client()?.get("key").await?);
        trial.measure_calls(trial.scaled(100), connect).await
    })
}

/// Connects with the client certificate, and reads a key.
async fn open_secure(trial: &Trial) -> Outcome<Client> {
    let [cert, key] = [CERT_FILE, KEY_FILE].map(|name| trial.dir.join(name).display().to_string());
    let tls = Tls::new().ca_file(&cert).certificate(&cert, key);

    let endpoint = trial.cluster.secure_endpoints().remove(0);
    let client = Options::new(endpoint.as_str()).tls(tls).client()?;
    client.get("key").await?;
    Ok(client)
}

async fn open_all_secure(trial: &Trial) -> Outcome<Vec<Client>> {
    try_join_all((0..trial.scaled(USUAL_CONNECTIONS)).map(|_| open_secure(trial))).await
}

fn secure_connect() -> Row {
    write("connect and get", async |trial| {
        let connect = async |_| open_secure(trial).await;
        trial.measure_calls(trial.scaled(USUAL_CONNECTIONS), connect).await
    })
}

fn secure_storm() -> Row {
    write("all connect at once", async |trial| trial.measure(open_all_secure(trial)).await)
}

fn secure_idle() -> Row {
    alone("idle connections", async |trial| {
        let _clients = open_all_secure(trial).await?;
        trial.measure_idle(Duration::from_secs(1)).await
    })
}

fn metrics_beside_connections() -> Row {
    read("/metrics with many connections", async |trial| {
        let _clients = open_all_secure(trial).await?;
        trial.measure(fetch(trial, "/metrics", "identity", 20)).await
    })
}

fn secure_tool() -> Row {
    alone("ctl get", async |trial| {
        let endpoint = trial.cluster.secure_endpoints().remove(0);
        let files = format!("--cacert={CERT_FILE} --cert={CERT_FILE} --key={KEY_FILE}");

        let line = format!("--endpoints={endpoint} {files} get key");
        Tool::new(trial, Program::Ctl, &line).repeat(trial.scaled(1)).await
    })
}
