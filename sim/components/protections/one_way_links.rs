//! Authentication is enabled in a cluster whose members cannot all be dialled, as behind NAT or a
//! readiness gate. Every member must go on serving, through restarts too, and no stranger may get a
//! stream in the name of a hidden one.

use madsim::time::timeout;
use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;
use norn_node::{AuthCall, Config, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::net::{Hiding, Stream, address};
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Host};
use norn_storage::{Disk as _, DiskOp};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Episode;
use super::cluster::{CALL_TIMEOUT, Cluster, Retention};
use crate::cluster_tier::channel::CallError;
use crate::components::protocols::Check;

pub(super) const EPISODE: Episode = Episode {
    name: "one-way links",
    invariant: "Authentication cuts off no member, and lets no stranger in.",
    run: |rng, steps| Box::pin(run(rng, steps)),
};

const MEMBERS: usize = 3;
/// The member that can always be dialled.
const VISIBLE: Host = 0;
/// A member that is hidden in every episode.
const HIDDEN: Host = 2;
const FAULTS_MAX: u64 = 3;

async fn run(rng: Rng, steps: Steps) -> Check {
    // A leader cannot send a snapshot to a hidden member, in etcd neither.
    let mut cluster = Cluster::begin(rng, steps, MEMBERS, Retention::All);

    if cluster.rng.chance_permille(300) {
        hide(&mut cluster, HIDDEN);
    }
    (0..MEMBERS).for_each(|host| cluster.start(host));
    check_all_serve(&cluster).await?;
    cluster.add_root(VISIBLE).await?;

    let is_enabled_first = cluster.rng.chance_permille(400);
    if is_enabled_first {
        enable(&mut cluster).await?;
    }

    let first_hidden = cluster.rng.between(1, 2) as usize;
    (first_hidden..MEMBERS).for_each(|host| hide(&mut cluster, host));
    check_all_serve(&cluster).await?;

    if !is_enabled_first {
        if cluster.rng.chance_permille(300) {
            return check_refusal_after_lost_key(&mut cluster).await;
        }
        enable(&mut cluster).await?;
    }

    for _ in 0..cluster.rng.between(1, FAULTS_MAX) {
        if cluster.keeps_next_step() {
            let host = cluster.rng.below(MEMBERS as u64) as usize;
            cluster.crash(host);
            cluster.wait_below(2_000).await;
            cluster.start(host);
        }
        check_all_serve(&cluster).await?;
    }

    check_stranger(&cluster).await
}

/// Hides a machine, and breaks the connections that others have opened to it.
fn hide(cluster: &mut Cluster, host: Host) {
    cluster.steps.record_action("hide behind NAT", Some(host));
    world::hide(host, Some(*cluster.rng.pick(&[Hiding::Refuses, Hiding::Drops])));

    (0..MEMBERS).for_each(|other| world::reset_connections(host, other));
}

/// Two hidden members cannot reach each other, so all serve only while the visible one leads.
async fn check_all_serve(cluster: &Cluster) -> Check {
    for host in 0..MEMBERS {
        let serves = async || {
            let (leader, target_id) = {
                let observations = cluster.observations.borrow();
                (observations.leader, observations.member_ids[VISIBLE])
            };
            if leader != VISIBLE {
                let request = pb::MoveLeaderRequest { target_id };
                let _ = cluster.call::<()>(leader, Method::MoveLeader, &request).await;
            }

            cluster.get(host, "key").await
        };

        cluster.until(&format!("n{} serves", host + 1), serves).await?;
    }
    Ok(())
}

/// A hidden member serves no stream, so it must ask the others what the change would do.
async fn try_to_enable(cluster: &mut Cluster) -> Result<(), CallError> {
    let host = cluster.rng.below(MEMBERS as u64) as usize;

    cluster.steps.record_action("enable authentication", Some(host));
    cluster.call(host, Method::Auth(AuthCall::Enable), &pb::AuthEnableRequest {}).await
}

async fn enable(cluster: &mut Cluster) -> Check {
    let enabled = try_to_enable(cluster).await;
    enabled.map_err(|error| cluster.failure(&format!("auth enable fails: {error:?}")))?;

    cluster.logs_in = true;
    check_all_serve(cluster).await
}

/// A hidden member with an unknown key cannot be told from a stranger, so authentication must be
/// refused.
async fn check_refusal_after_lost_key(cluster: &mut Cluster) -> Check {
    cluster.kill(HIDDEN, CrashKind::Process);
    cluster.steps.record_action("lose the key", Some(HIDDEN));

    let file = Config::offline().peer_keys_file();
    world::disk_of(HIDDEN).execute(&DiskOp::Remove { file }).map_err(|error| error.to_string())?;
    cluster.start(HIDDEN);
    check_all_serve(cluster).await?;

    match try_to_enable(cluster).await {
        Err(CallError::Status(refusal)) if refusal.contains(&format!("member n{HIDDEN}")) => {
            check_all_serve(cluster).await
        }
        other => Err(cluster.failure(&format!("auth enable does not name the member: {other:?}"))),
    }
}

/// Asks for the stream of the hidden member, with all that the peer port tells anybody.
async fn check_stranger(cluster: &Cluster) -> Check {
    let request = {
        let observations = cluster.observations.borrow();
        let (from, to) = (observations.member_ids[HIDDEN], observations.member_ids[VISIBLE]);

        format!(
            "GET /raft/stream/message/{from:x} HTTP/1.1\r\nHost: peer\r\nX-Server-From: {from:x}\r\n\
             X-Raft-To: {to:x}\r\nX-Server-Version: 3.7.0\r\nX-Etcd-Cluster-ID: {:x}\r\n\r\n",
            observations.cluster_id
        )
    };

    let mut status = [0; "HTTP/1.1 401".len()];
    let exchange = async {
        let mut stream = Stream::connect(&format!("{}:2380", address(VISIBLE))).await?;
        stream.write_all(request.as_bytes()).await?;
        stream.read_exact(&mut status).await
    };
    let _ = timeout(2 * CALL_TIMEOUT, exchange).await;

    match &status {
        b"HTTP/1.1 401" => Ok(()),
        other => Err(format!("a stranger gets \"{}\"", other.escape_ascii())),
    }
}
