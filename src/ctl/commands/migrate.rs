//! `migrate`: replaces the servers of a running cluster one by one, from etcd to Norn or back.
//!
//! A new member joins as a learner, copies the data, and becomes a voter. Then the old member
//! transfers leadership, is stopped, and is removed. The cluster keeps its quorum throughout. The
//! operator starts the new member and stops the old one; this command prints instructions and
//! waits.

use std::time::{Duration, Instant};

use http::Uri;
use norn_command::exit::{CommandError, CommandResult, bad_args, failed};
use norn_command::stdin;
use norn_go as go;
use norn_membership::{AUTOMATIC_REJOIN, flags_to_join, shell_word};
use norn_proto::etcdserverpb as pb;
use tokio::net::TcpStream;

use super::leader::client_of_leader;
use crate::connect::{CallFailure, Client};
use crate::context::Context;
use norn_client::EtcdError;
use norn_client::method::{self, Idempotency};

/// A job that is left as it is fails at its first run, which may be hours after the migration.
const DATABASE_FILE_WARNING: &str = "Warning: a member that runs Norn has no file member/snap/db. \
    Before you go on, change every job\nthat copies it to `snapshot save`, and every start script \
    that tests for it to member/wal.";

/// Interval between polls during a slow step.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The error for the promotion of a voter.
const NOT_LEARNER: &str = "etcdserver: can only promote a learner member";

/// Why an attempt of a step has failed. Only the last one is reported.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("{}", .0.message)]
    Command(CommandError),
    #[error("{0}")]
    Call(CallFailure),
    #[error("{member} is at version {version}")]
    OtherVersion { member: String, version: String },
    #[error("it has been removed")]
    Removed,
    #[error("it has not published its client URLs")]
    NotStarted,
    #[error("there is no leader")]
    NoLeader,
}
/// First version that uses this data hash. Older members compute it differently.
const SAME_HASH_SINCE: (u32, u32) = (3, 6);

/// A member and the status that it reports.
struct MemberStatus {
    member: pb::Member,
    version: String,
    leader: u64,
    is_learner: bool,
    storage_version: String,
    /// Target version of a downgrade, if one is enabled.
    downgrade: Option<String>,
}

struct Migration<'a> {
    context: &'a Context,
    client: Client,
    step_timeout: Duration,
}

pub(crate) async fn migrate(context: &Context) -> CommandResult {
    let [old, name] = &context.line.args[..] else {
        return bad_args(
            "migrate needs the name or id of the old member, and the name of the new one",
        );
    };
    let urls = context.line.list("peer-urls");
    if urls.iter().all(String::is_empty) {
        return bad_args("member peer urls not provided");
    }

    let mut migration = Migration {
        context,
        client: context.client().await?,
        step_timeout: context.line.duration("wait"),
    };
    let before = migration.fetch_statuses().await?;
    let replaced = migration.check_preconditions(&before, old, name).await?;
    let old = &replaced.member;

    print_plan(&before, old, name, &urls);
    println!("{DATABASE_FILE_WARNING}\n");
    let rise = VersionRise::find(&before, replaced);
    if let Some(rise) = &rise {
        println!("{}\n", rise.warning(&old.name, name));
    }
    if !context.line.bool("yes") && !confirm()? {
        return failed("nothing was changed");
    }

    let downgrade = before.iter().find_map(|peer| peer.downgrade.clone());
    if let Some(version) = &downgrade {
        println!("Waiting until the cluster has downgraded to version {version}.");
        migration.wait_for_version(version).await?;
    }

    let new = migration.add_learner(&urls).await?;
    let undo = format!(
        "To roll back: nornctl member remove {new:x}, and switch {name} off. {} was not touched.",
        old.name
    );
    let with_rollback_hint = |exit: CommandError| CommandError { after: undo.clone(), ..exit };
    if downgrade.is_some() {
        migration.cancel_downgrade().await.map_err(with_rollback_hint)?;
    }

    println!(
        "Added {name} as member {new:x}. Start it now, with an empty data directory and these flags (nornd and etcd have the same):\n"
    );
    println!("{}\n", start_flags(&before, name, &urls));
    println!("{} Its --initial-cluster must name these members.\n", AUTOMATIC_REJOIN);

    migration.wait_for_start(new).await.map_err(with_rollback_hint)?;
    println!("{name} runs. It is copying the data.");
    migration.promote(new).await.map_err(with_rollback_hint)?;
    println!("{name} has all data, and votes.");
    migration.compare_hashes().await.map_err(with_rollback_hint)?;

    migration.exclude_member(old.id).await.map_err(with_rollback_hint)?;
    migration.move_leader(old.id, new).await.map_err(with_rollback_hint)?;
    let is_stopped = !needs_old_member(before.len()) && migration.wait_for_stop(old).await;
    migration.remove(old.id).await.map_err(with_rollback_hint)?;

    let switch_off = if is_stopped { "Leave it off" } else { "Switch it off" };
    println!("Removed {}. {switch_off}, and give clients the address of {name}.", old.name);
    println!(
        "\nTo roll back, do the same in the other direction: nornctl migrate {} {} ...",
        shell_word(name),
        shell_word(&old.name)
    );
    if let Some(VersionRise { from, is_imminent: true }) = rise {
        println!("etcd {from} can join only while the cluster version is {from}.");
    }
    Ok(())
}

fn print_plan(before: &[MemberStatus], old: &pb::Member, name: &str, urls: &[String]) {
    println!("The cluster is healthy: {}.", format_members(before));
    println!(
        "\nThis will\n  1. add {name} ({}) as a learner\n  2. wait until you have started it",
        urls.join(",")
    );
    println!("  3. wait until it has all data, and promote it");
    if has_comparable_hashes(before) {
        println!("  4. compare its data with that of the others, unless it runs etcd 3.5");
    } else {
        println!("  4. NOT compare its data: members before 3.6 hash theirs differently");
    }

    let old_name = &old.name;
    let old_id = short_id(old.id);
    let last = if needs_old_member(before.len()) {
        format!("remove {old_name} ({old_id}), which then exits by itself")
    } else {
        format!("wait until you have stopped {old_name} ({old_id}), and remove it")
    };
    println!("  5. {last}\n");
}

/// A rise of the cluster version to which a migration leads, unless a member holds the version.
struct VersionRise {
    /// Major and minor version of the member that is replaced.
    from: String,
    /// Whether no other member runs that version.
    is_imminent: bool,
}

impl VersionRise {
    fn find(all: &[MemberStatus], replaced: &MemberStatus) -> Option<VersionRise> {
        let version = |peer: &MemberStatus| parse_major_minor(&peer.version);
        let lowest = all.iter().filter_map(version).min()?;
        let is_downgrading = all.iter().any(|peer| peer.downgrade.is_some());
        let is_older = Some(lowest) < parse_major_minor(norn_command::VERSION);
        if !is_older || version(replaced) != Some(lowest) || is_downgrading {
            return None;
        }

        let (major, minor) = lowest;
        let is_imminent = all.iter().filter(|peer| version(peer) == Some(lowest)).count() == 1;
        Some(VersionRise { from: format!("{major}.{minor}"), is_imminent })
    }

    fn warning(&self, old: &str, new: &str) -> String {
        let from = &self.from;
        let when = if self.is_imminent {
            format!("{old} is the last member that runs etcd {from}. Without it")
        } else {
            format!("{old} runs etcd {from}. Once no member does")
        };
        format!(
            "Warning: {when}, the cluster version rises, and etcd {from} cannot rejoin.\nTo keep a \
             rolling rollback possible, start {new} with Norn's --max-cluster-version={from}."
        )
    }
}

fn has_comparable_hashes(all: &[MemberStatus]) -> bool {
    all.iter().all(|peer| parse_major_minor(&peer.version) >= Some(SAME_HASH_SINCE))
}

/// Whether the cluster, with the new member added, would lose its quorum if one member stopped.
fn needs_old_member(members_before: usize) -> bool {
    let members = members_before + 1;
    let majority = members / 2 + 1;
    members_before < majority
}

/// Whether the user may not make a request, so that no retry would help.
fn is_denied(failure: &CallFailure) -> bool {
    matches!(failure.0.etcd_error(), Some(EtcdError::PermissionDenied | EtcdError::UserEmpty))
}

fn short_id(id: u64) -> String {
    format!("{id:x}")
}

fn format_members(members: &[MemberStatus]) -> String {
    let each = members.iter().map(|peer| format!("{} ({})", peer.member.name, peer.version));
    each.collect::<Vec<_>>().join(", ")
}

fn confirm() -> CommandResult<bool> {
    stdin::confirm("Type yes to do this: ").or_else(failed)
}

/// The flags that the new member needs. All others are the operator's choice.
fn start_flags(members: &[MemberStatus], name: &str, urls: &[String]) -> String {
    let entry = |name: &str, urls: &[String]| {
        urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
    };
    let mut cluster: Vec<String> =
        members.iter().map(|peer| entry(&peer.member.name, &peer.member.peer_ur_ls)).collect();
    cluster.push(entry(name, urls));

    flags_to_join(name, urls, &cluster)
}

/// Whether any address of this member accepts connections. The peer addresses come last, because a
/// server closes them last.
async fn is_reachable(member: &pb::Member, timeout: Duration) -> bool {
    for url in member.client_ur_ls.iter().chain(&member.peer_ur_ls) {
        let uri = url.parse::<Uri>().ok();
        let Some(address) = uri.as_ref().and_then(Uri::authority) else { continue };
        if let Ok(Ok(_)) = tokio::time::timeout(timeout, TcpStream::connect(address.as_str())).await
        {
            return true;
        }
    }
    false
}

fn parse_major_minor(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.split('.').map(|part| part.parse().ok());
    Some((parts.next()??, parts.next()??))
}

impl Migration<'_> {
    async fn members(&self) -> CommandResult<Vec<pb::Member>> {
        let request = pb::MemberListRequest { linearizable: true };
        let reply: pb::MemberListResponse =
            self.client.call(&method::MEMBER_LIST, &request).await?;
        Ok(reply.members)
    }

    async fn client_for(&self, member: &pb::Member) -> CommandResult<Client> {
        Client::with_endpoints(&self.context.config, member.client_ur_ls.clone()).await
    }

    /// Talks only to the other members from now on. All endpoints of the command line may belong to
    /// the old member, which is about to stop.
    async fn exclude_member(&mut self, old: u64) -> CommandResult {
        let others = self.members().await?.into_iter().filter(|member| member.id != old);
        let urls = others.flat_map(|member| member.client_ur_ls).collect();
        self.client = Client::with_endpoints(&self.context.config, urls).await?;
        Ok(())
    }

    /// Fetches the status of every member.
    async fn fetch_statuses(&self) -> CommandResult<Vec<MemberStatus>> {
        let mut all = Vec::new();
        for member in self.members().await? {
            let client = self.client_for(&member).await;
            let status = match client {
                Ok(client) => client
                    .call(&method::STATUS, &pb::StatusRequest {})
                    .await
                    .map_err(StepError::Call),
                Err(exit) => Err(StepError::Command(exit)),
            };
            let status = status.map_err(|error| {
                let name = if member.name.is_empty() { short_id(member.id) } else { member.name.clone() };
                CommandError::new(
                    norn_command::exit::ERROR,
                    format!("member {name} does not respond ({error}): all members must be running during a migration"),
                )
            })?;

            all.push(MemberStatus {
                version: status.version,
                leader: status.leader,
                is_learner: status.is_learner,
                storage_version: status.storage_version,
                downgrade: status
                    .downgrade_info
                    .filter(|info| info.enabled)
                    .map(|info| info.target_version),
                member,
            });
        }
        Ok(all)
    }

    /// Checks that the cluster may be changed now. Returns the member to remove.
    async fn check_preconditions<'s>(
        &self,
        all: &'s [MemberStatus],
        old: &str,
        name: &str,
    ) -> CommandResult<&'s MemberStatus> {
        let is_meant = |member: &pb::Member| member.name == old || short_id(member.id) == old;
        let Some(target) = all.iter().find(|peer| is_meant(&peer.member)) else {
            return failed(format!("there is no member {old}: there are {}", format_members(all)));
        };
        if all.iter().any(|peer| peer.member.name == name) {
            return failed(format!(
                "there is a member {name} already: the new one needs another name"
            ));
        }
        if let Some(learner) = all.iter().find(|peer| peer.is_learner) {
            return failed(format!(
                "{} is a learner: promote or remove it first",
                learner.member.name
            ));
        }
        if let Some(lost) = all.iter().find(|peer| peer.leader == 0) {
            return failed(format!("{} has no leader", lost.member.name));
        }

        let alarms: pb::AlarmResponse =
            self.client.call(&method::ALARM, &pb::AlarmRequest::default()).await?;
        if !alarms.alarms.is_empty() {
            return failed("there are alarms (nornctl alarm list): clear them first");
        }
        Ok(target)
    }

    /// Adds the new member as a learner. A cluster rejects that for a few seconds after its members
    /// have connected, so it is retried. If a response was lost, the member is already in the list.
    async fn add_learner(&self, urls: &[String]) -> CommandResult<u64> {
        let request = pb::MemberAddRequest { peer_ur_ls: urls.to_vec(), is_learner: true };
        self.retry("adding the new member", async || {
            let members = self.members().await.map_err(StepError::Command)?;
            if let Some(existing) = members.iter().find(|member| member.peer_ur_ls == urls) {
                return Ok(existing.id);
            }

            let reply = self.client.call(&method::MEMBER_ADD, &request);
            let reply = reply.await.map_err(StepError::Call)?;
            Ok(reply.member.map_or(0, |member| member.id))
        })
        .await
    }

    /// Waits until the operator has stopped the old member. Returns false if it is still running. A
    /// member that is stopped gracefully lets its clients' calls finish, whereas an etcd that is
    /// removed while running aborts them.
    async fn wait_for_stop(&self, old: &pb::Member) -> bool {
        let timeout = self.context.line.duration("stop-within");
        if timeout.is_zero() {
            return false;
        }

        println!(
            "Stop {} now (SIGTERM), so that it can finish its requests. If it is still running in {}, it is removed anyway.",
            old.name,
            go::format_duration(timeout)
        );

        let start = Instant::now();
        while start.elapsed() < timeout {
            if !is_reachable(old, self.context.config.dial_timeout).await {
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    async fn remove(&self, id: u64) -> CommandResult {
        let request = pb::MemberRemoveRequest { id };
        self.retry("the removal", async || {
            let members = self.members().await.map_err(StepError::Command)?;
            if members.iter().all(|member| member.id != id) {
                return Ok(());
            }

            let reply = self.client.call(&method::MEMBER_REMOVE, &request);
            reply.await.map(drop).map_err(StepError::Call)
        })
        .await
    }

    /// Retries an attempt until it succeeds or `--wait` elapses.
    async fn retry<T>(
        &self,
        what: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, StepError>,
    ) -> CommandResult<T> {
        let start = Instant::now();
        loop {
            match attempt().await {
                Ok(found) => return Ok(found),
                Err(StepError::Call(failure)) if is_denied(&failure) => {
                    return failed(format!(
                        "{what} failed: {failure}: use a --user or --cert with the role root"
                    ));
                }
                Err(error) if start.elapsed() > self.step_timeout => {
                    return failed(format!("{what} took too long (--wait): {error}"));
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until all members write data that `version` can read.
    async fn wait_for_version(&self, version: &str) -> CommandResult {
        self.retry("the downgrade", async || {
            let all = self.fetch_statuses().await.map_err(StepError::Command)?;
            match all.iter().find(|peer| peer.storage_version != version) {
                None => Ok(()),
                Some(peer) => Err(StepError::OtherVersion {
                    member: peer.member.name.clone(),
                    version: peer.storage_version.clone(),
                }),
            }
        })
        .await
    }

    /// Cancels the downgrade. While it is enabled, no member may join, not even one of the target
    /// version. The cluster still keeps its version: a leader does not raise it while a member runs
    /// the older version or has not reported its version.
    async fn cancel_downgrade(&self) -> CommandResult {
        let action = pb::downgrade_request::DowngradeAction::Cancel.into();
        let request = pb::DowngradeRequest { action, version: String::new() };
        self.retry("ending the downgrade", async || {
            let method = method::DOWNGRADE.with_idempotency(Idempotency::Idempotent);
            let reply = self.client.call(&method, &request).await;
            reply.map(drop).map_err(StepError::Call)
        })
        .await
    }

    async fn wait_for_start(&self, id: u64) -> CommandResult {
        self.retry("the start of the new member", async || {
            let members = self.members().await.map_err(StepError::Command)?;
            let new = members.iter().find(|member| member.id == id);
            let new = new.ok_or(StepError::Removed)?;
            if new.client_ur_ls.is_empty() { Err(StepError::NotStarted) } else { Ok(()) }
        })
        .await
    }

    async fn promote(&self, id: u64) -> CommandResult {
        let request = pb::MemberPromoteRequest { id };
        self.retry("copying the data", async || {
            let leader = client_of_leader(&self.client, &self.context.config).await;
            match leader.call(&method::MEMBER_PROMOTE, &request).await {
                // An earlier attempt has succeeded without a response.
                Err(error)
                    if error.status().is_some_and(|status| status.message == NOT_LEARNER) =>
                {
                    Ok(())
                }
                reply => reply.map(drop).map_err(|error| StepError::Call(error.into())),
            }
        })
        .await
    }

    /// Checks that all members hold the same data at one revision.
    async fn compare_hashes(&self) -> CommandResult {
        self.retry("comparing the data", async || {
            self.compare_hashes_once().await.map_err(StepError::Command)
        })
        .await
    }

    async fn compare_hashes_once(&self) -> CommandResult {
        let all = self.fetch_statuses().await?;
        if !has_comparable_hashes(&all) {
            println!("Members before 3.6 hash their data differently: it was not compared.");
            return Ok(());
        }

        let mut revision = 0;
        let mut hashes = Vec::new();
        for peer in &all {
            let client = self.client_for(&peer.member).await?;
            let request = pb::HashKvRequest { revision };
            let reply: pb::HashKvResponse = client.call(&method::HASH_KV, &request).await?;
            revision = reply.hash_revision;
            hashes.push((reply.hash, reply.compact_revision));
        }

        // If a compaction happened between two responses, try again.
        if hashes.iter().any(|(_, compacted)| *compacted != hashes[0].1) {
            return failed("members are compacting");
        }
        if hashes.iter().any(|(hash, _)| *hash != hashes[0].0) {
            let each = all.iter().zip(&hashes);
            let each = each.map(|(peer, (hash, _))| format!("{} {hash}", peer.member.name));
            let each: Vec<String> = each.collect();
            return failed(format!(
                "members hold different data at revision {revision}: {}",
                each.join(", ")
            ));
        }
        println!("All members have the same data at revision {revision}.");
        Ok(())
    }

    /// Transfers leadership from the old member to the new one, if the old one is the leader, so
    /// that clients do not have to wait for an election.
    async fn move_leader(&self, old: u64, new: u64) -> CommandResult {
        self.retry("transferring leadership", async || {
            let all = self.fetch_statuses().await.map_err(StepError::Command)?;
            let Some(leader) = all.iter().find(|peer| peer.member.id == peer.leader) else {
                return Err(StepError::NoLeader);
            };
            if leader.member.id != old {
                return Ok(());
            }

            let client = self.client_for(&leader.member).await.map_err(StepError::Command)?;
            let request = pb::MoveLeaderRequest { target_id: new };
            client.call(&method::MOVE_LEADER, &request).await.map_err(StepError::Call)?;
            println!("Transferred leadership to the new member.");
            Ok(())
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_single_member_cluster_needs_old_member_for_quorum() {
        let needing: Vec<usize> = (1..=9).filter(|members| needs_old_member(*members)).collect();
        assert_eq!(needing, [1]);
    }
}
