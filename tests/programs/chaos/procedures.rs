//! What an operator does: restarts, membership changes, repairs and restores.

use std::process::Command;

use norn_tests::pb::Member;
use norn_tests::poll;
use norn_tests::req::get;
use norn_tests::rng::Rng;
use tonic::{Code, Status};

use crate::chaos::damage;
use crate::chaos::faults::{kill_minority, stop_impact};
use crate::chaos::problem::{Problem, eventually, member_name};
use crate::chaos::run::Run;
use crate::chaos::schedule::{ELECTION_TIMEOUT, Role, Settings, Targets};
use crate::chaos::tool;
use crate::chaos::verdict::Impact;

/// A member that finds damage may exit once, and repair it at the next start.
const STARTS_AFTER_DAMAGE: usize = 2;

pub(crate) async fn restart(run: &mut Run, target: Targets) -> Result<(), Problem> {
    restart_member(run, run.resolve(target)[0], "restart", stop_impact(run, target)).await
}

async fn restart_member(
    run: &mut Run,
    member: usize,
    step: &str,
    impact: Impact,
) -> Result<(), Problem> {
    // etcd's shutdown would wait seven seconds for the stream to end.
    run.watches.stop(member).await;
    if run.members.server(member).is_running() {
        run.members.server(member).terminate();
    }

    run.start(member).await?;
    run.end_step(step, impact).await.map(drop)
}

/// Restarts the followers, and then the leader.
pub(crate) async fn rolling_restart(run: &mut Run, settings: Settings) -> Result<(), Problem> {
    run.members.settings = Some(settings);
    run.members.binary = run.members.system.binary.clone();

    let mut order: Vec<usize> = (0..run.members.count()).collect();
    order.sort_by_key(|member| *member == run.leadership.leader);

    for (member, number) in order.into_iter().zip(1..) {
        let leads = member == run.leadership.leader;
        let impact = if leads { Impact::LeaderFault } else { Impact::None };
        restart_member(run, member, &format!("restart {number}"), impact).await?;
    }
    Ok(())
}

pub(crate) async fn grow(run: &mut Run, learners: usize) -> Result<(), Problem> {
    let mut ids = Vec::new();
    for _ in 0..learners {
        let member = run.members.provision()?;
        ids.push(add_member(run, member, Role::Learner).await?);
    }

    for id in ids {
        promote(run, id).await?;
    }
    run.end_step("grow", Impact::None).await.map(drop)
}

pub(crate) async fn replace(run: &mut Run, target: Targets, role: Role) -> Result<(), Problem> {
    let member = kill_minority(run, target).await?[0];
    replace_stopped(run, member, role).await?;
    run.end_step("replace", Impact::None).await.map(drop)
}

async fn replace_stopped(run: &mut Run, member: usize, role: Role) -> Result<(), Problem> {
    run.down = vec![member];
    run.members.server(member).kill();
    run.members.server(member).wipe();

    let client = run.healthy_client();
    let url = run.members.peer_url(member);
    eventually("the removal of a member", run.timeout, async || match find(run, &url).await? {
        Some(old) => client.member_remove(old.id).await.map(drop),
        None => Ok(()),
    })
    .await?;

    let id = add_member(run, member, role).await?;
    if role == Role::Learner {
        promote(run, id).await?;
    }
    Ok(())
}

/// The member with this peer URL. A change whose call has failed may still have been applied.
async fn find(run: &Run, url: &str) -> Result<Option<Member>, Status> {
    let members = run.healthy_client().member_list().await?.members;
    Ok(members.into_iter().find(|member| member.peer_ur_ls == [url]))
}

/// Adds and starts a member, and returns its ID.
async fn add_member(run: &mut Run, member: usize, role: Role) -> Result<u64, Problem> {
    run.down = vec![member];

    let client = run.healthy_client();
    let url = run.members.peer_url(member);
    let is_learner = role == Role::Learner;
    let id = eventually("the addition of a member", run.timeout, async || {
        match find(run, &url).await? {
            Some(added) => Ok(added.id),
            None => {
                let response = client.member_add(&url, is_learner).await;
                response.map(|response| response.member.unwrap_or_default().id)
            }
        }
    })
    .await?;

    // The new member compares its flags with the membership of any one peer.
    run.members.settle(&[member]).await?;
    run.members.server(member).setup.existing = true;
    run.start(member).await?;
    run.members.settle(&[]).await?;
    Ok(id)
}

async fn promote(run: &Run, id: u64) -> Result<(), Problem> {
    let client = &run.members.clients[run.leadership.leader];
    eventually("the promotion of a learner", run.timeout, async || {
        match client.member_promote(id).await {
            Err(status) if status.code() == Code::FailedPrecondition => {
                let members = client.member_list().await?.members;
                let is_voter = members.iter().any(|member| member.id == id && !member.is_learner);
                if is_voter { Ok(()) } else { Err(status) }
            }
            other => other.map(drop),
        }
    })
    .await
}

/// etcd's database has no checksums, so its operator replaces a member with a damaged file. Norn
/// must repair everything but its WAL.
pub(crate) async fn damage(run: &mut Run, target: Targets, seed: u64) -> Result<(), Problem> {
    let member = kill_minority(run, target).await?[0];
    let dir = run.members.server(member).data_dir().join("member");
    let damage = damage::inflict(&dir, &mut Rng::new(seed), None);
    let damage = damage.map_err(Problem::io("damage a file"))?;

    if run.members.system.is_etcd() {
        replace_stopped(run, member, Role::Learner).await?;
    } else if !repair(run, member).await? {
        let reason = run.members.server(member).exit_reason();
        if damage.kind != "wal" {
            let member = member_name(member);
            let damage = damage.description;
            return Err(Problem::Unrepaired { member, damage, reason });
        }
        replace_stopped(run, member, Role::Learner).await?;
    }

    run.end_step("repair", Impact::None).await.map(drop)
}

/// Starts and scrubs a member. Returns false if it keeps exiting.
async fn repair(run: &mut Run, member: usize) -> Result<bool, Problem> {
    for _ in 0..STARTS_AFTER_DAMAGE {
        run.start(member).await?;

        // The read needs the leader, which detects entries that the member has lost.
        let client = run.members.clients[member].clone();
        eventually("a damaged member to serve or exit", run.timeout, async || {
            let is_running = run.members.server(member).is_running();
            if is_running { client.range(get("any")).await.map(drop) } else { Ok(()) }
        })
        .await?;

        let mut scrub = Command::new(run.members.system.tool("ctl"));
        let server = run.members.server(member);
        if !server.is_running() {
            continue;
        }

        scrub.args(["--endpoints", &server.client_url(), "scrub"]);
        match tool::run(&mut scrub, run.timeout) {
            Ok(()) => return Ok(true),
            Err(problem) => {
                let has_exited = || (!server.is_running()).then_some(());
                poll::within(ELECTION_TIMEOUT, has_exited).ok_or(problem)?;
            }
        }
    }
    Ok(false)
}

/// Replaces the whole cluster by a new one, from a snapshot of its leader.
pub(crate) async fn restore(run: &mut Run) -> Result<(), Problem> {
    let client = run.members.clients[run.leadership.leader].clone();
    let (revision, chunks) = eventually("a snapshot", run.timeout, async || {
        let revision = client.range(get("any")).await?.header.unwrap_or_default().revision;
        client.snapshot().await.map(|chunks| (revision, chunks))
    })
    .await?;

    let file = tempfile::NamedTempFile::new().map_err(Problem::io("create a snapshot file"))?;
    let blobs: Vec<&[u8]> = chunks.iter().map(|chunk| &chunk.blob[..]).collect();
    std::fs::write(&file, blobs.concat()).map_err(Problem::io("save a snapshot"))?;

    let all: Vec<usize> = (0..run.members.count()).collect();
    run.members.kill(&all).await;
    run.members.restores += 1;

    for member in all.iter().copied() {
        run.watches.stop(member).await;

        let mut command = Command::new(run.members.system.tool("utl"));
        command.args(["snapshot", "restore"]).arg(file.path());
        command.args(run.members.identity_flags(member));

        let server = run.members.server(member);
        server.kill();
        server.wipe();
        server.setup.existing = false;

        command.args(["--name", &server.setup.name, "--data-dir"]).arg(server.data_dir());
        tool::run(&mut command, run.timeout)?;
    }

    // A lease may have expired after the snapshot.
    run.watches.rewind(revision);
    for member in all {
        run.start(member).await?;
    }
    run.end_step("restore", Impact::QuorumLoss).await.map(drop)
}
