//! `member replace`: removes a failed member, adds a learner in its place, waits until that has
//! caught up, and promotes it.
//!
//! The command stores nothing. Each run derives the remaining steps from the member list (see
//! [`plan`]), and each step is idempotent, so an interrupted run can be repeated.

mod alarms;
mod plan;
mod probe;

use std::time::{Duration, Instant};

use norn_client::{Client, Code, Error, EtcdError, Member, method};
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_go as go;
use norn_membership::{AUTOMATIC_REJOIN, Remedy, flags_to_join, shell_word};
use norn_proto::etcdserverpb as pb;

use self::plan::{Plan, ReplaceArgs, Replacement, label, same_urls};
use self::probe::Probes;
use crate::commands::leader::client_of_leader;
use crate::connect::Config;
use crate::context::Context;

/// Backoff between the attempts of a step. Most rejections last a few seconds, but the wait for the
/// new member may take an hour and should not load the cluster.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

pub(crate) async fn replace(context: &Context) -> CommandResult {
    let request = parse_request(context)?;
    let client =
        context.client().await.map_err(|exit| CommandError { after: no_quorum_hint(), ..exit })?;
    let members = fetch_members(&client, &request).await?;
    let probes = Probes::run(&client, &members, context.config.dial_timeout).await;

    let plan = plan::decide(&request, &members, &probes.liveness).or_else(failed)?;
    let replacement = match plan {
        Plan::Replace(replacement) => replacement,
        Plan::Nothing(member) => {
            println!(
                "Member {} is running and votes: nothing was changed. If it is the replacement, you are done. \
                 To replace it, stop it first.",
                label(&member)
            );
            alarms::report(&client).await;
            return Ok(());
        }
    };

    // The endpoints of the command line may include the old member, and later the learner.
    let voters = members.iter().filter(|member| !member.is_learner);
    let urls: Vec<String> = voters.flat_map(|member| probes.endpoints_of(member.id)).collect();
    let client = client.with_endpoints(urls).or_else(failed)?;

    let resume = format!(
        "If this is interrupted, use the same endpoints and credentials, and continue with:\n\n  {}\n",
        resume_command(&request, &replacement)
    );
    // Printed before the removal, after which the cluster no longer has the name and peer URLs.
    println!("{resume}");

    let steps = ReplacementSteps {
        client,
        config: context.config.clone(),
        timeout: context.line.duration("wait"),
    };
    let old_id = replacement.remove.as_ref().map(|old| old.id).or(request.removed_id());
    // The argument of a resumed run may be the learner instead.
    let old_id =
        old_id.filter(|id| !members.iter().any(|member| member.id == *id && member.is_learner));
    steps.run(replacement, old_id).await.map_err(|exit| CommandError { after: resume, ..exit })
}

fn parse_request(context: &Context) -> CommandResult<ReplaceArgs> {
    let target = match &context.line.args[..] {
        [target] if !target.is_empty() => target.clone(),
        _ => return bad_args("member replace needs one argument: the ID or name of the member"),
    };

    let urls = context.line.text("peer-urls").split(',').filter(|url| !url.is_empty());
    let peer_urls: Vec<String> = urls.map(go::urls::normalize).collect();
    // The cluster would refuse a bad URL only after the old member has been removed.
    for url in &peer_urls {
        go::urls::validate(url).or_else(|error| bad_args(format!("--peer-urls: {error}")))?;
        let port = go::urls::address(url).rsplit_once(':').map(|(_, port)| port.parse::<u16>());
        if url.starts_with("http") && !matches!(port, Some(Ok(_))) {
            return bad_args(format!("--peer-urls: {url} has no valid port"));
        }
    }

    let name = Some(context.line.text("name").to_owned()).filter(|name| !name.is_empty());
    let learners_max = usize::try_from(context.line.int("max-learners")).unwrap_or(0);
    Ok(ReplaceArgs { target, name, peer_urls, learners_max })
}

fn no_quorum_hint() -> String {
    format!(
        "Nothing was changed. --endpoints must name a running member of a cluster with a quorum. {}",
        Remedy::StartMembers.summary()
    )
}

/// The linearizable member list: a stale one could name the wrong member for removal.
async fn fetch_members(client: &Client, request: &ReplaceArgs) -> CommandResult<Vec<Member>> {
    let error = match client.members().await {
        Ok(members) => return Ok(members),
        Err(error @ Error::Refused(_)) => return failed(error),
        Err(error) => error,
    };

    // A member without a leader still knows the size of its cluster, which makes a better message.
    let local = pb::MemberListRequest { linearizable: false };
    if let Ok(list) = client.call(&method::MEMBER_LIST.without_leader(), &local).await {
        let members: Vec<Member> = list.members.into_iter().map(Member::from).collect();
        plan::check_size(request, &members).or_else(failed)?;
    }

    let message = format!("cannot read the member list: {error}");
    Err(CommandError { after: no_quorum_hint(), ..CommandError::new(exit::ERROR, message) })
}

/// The command line that continues this replacement from any step.
fn resume_command(request: &ReplaceArgs, replacement: &Replacement) -> String {
    // An ID, unlike a name, can never mean the replacement.
    let old = replacement.remove.as_ref().map(|old| format!("{:x}", old.id));
    let target = shell_word(old.as_ref().unwrap_or(&request.target));

    let mut line = format!("nornctl member replace {target}");
    if let Some(name) = &replacement.name {
        line += &format!(" --name={}", shell_word(name));
    }
    line += &format!(" --peer-urls={}", shell_word(&replacement.peer_urls.join(",")));
    if request.learners_max != 1 {
        line += &format!(" --max-learners={}", request.learners_max);
    }
    line
}

/// The flags that make a server join as the learner `id`.
fn start_flags(members: &[Member], id: u64, replacement: &Replacement) -> String {
    let name = replacement.name.as_deref().unwrap_or("NAME");
    let entries = members.iter().flat_map(|member| {
        let name = match &member.name {
            _ if member.id == id => name.to_owned(),
            // Servers match these entries by URL, but each needs a name of its own.
            other if other.is_empty() => format!("{:x}", member.id),
            other => other.clone(),
        };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });

    flags_to_join(name, &replacement.peer_urls, &entries.collect::<Vec<_>>())
}

/// Why an attempt of a step did not succeed.
enum StepError {
    Transient(String),
    Permanent(String),
}

impl From<Error> for StepError {
    fn from(error: Error) -> StepError {
        let Some(status) = error.status() else { return StepError::Permanent(error.to_string()) };
        let message = status.message.clone();
        match status.code {
            Code::PermissionDenied | Code::Unauthenticated => StepError::Permanent(format!(
                "{message}: use --user with a user that has the role root"
            )),
            Code::InvalidArgument | Code::Unimplemented => StepError::Permanent(message),
            _ if status.etcd_error() == Some(EtcdError::TooManyLearners) => StepError::Permanent(
                format!("{message}: promote or remove another learner (nornctl member list)"),
            ),
            // For example an unhealthy cluster, a learner that is not in sync, or a lost response.
            _ => StepError::Transient(message),
        }
    }
}

struct ReplacementSteps {
    /// A client of the running voters.
    client: Client,
    config: Config,
    /// Timeout of each step.
    timeout: Duration,
}

impl ReplacementSteps {
    /// `old_id` is the member that this run or an earlier one removes, if it is known.
    async fn run(&self, replacement: Replacement, old_id: Option<u64>) -> CommandResult {
        if let Some(old) = &replacement.remove {
            self.retry("removing the old member", async || self.remove(old.id).await).await?;
            println!("Removed member {}.", label(old));
        }
        if let Some(id) = old_id {
            let disarm = async || Ok(alarms::disarm(&self.client, id).await?);
            self.retry("disarming the old member's alarms", disarm).await?;
        }

        let add = async || self.add(&replacement.peer_urls, replacement.is_voter).await;
        let (learner, members) = self.retry("adding the learner", add).await?;
        let id = learner.id;
        println!("The replacement is member {id:x}.");
        if learner.name.is_empty() {
            println!(
                "Start it with an empty data directory (and --wal-dir), its usual flags, and these:\n"
            );
            println!("{}\n", start_flags(&members, id, &replacement));
            println!("{AUTOMATIC_REJOIN}\n");
        }

        let promote = async || self.promote(id, replacement.name.as_deref()).await;
        let voter = self.retry("promoting the learner", promote).await?;
        println!("Member {} has caught up and votes.", label(&voter));
        alarms::report(&self.client).await;
        Ok(())
    }

    /// Retries a step with exponential backoff, and prints each new reason for waiting.
    async fn retry<T>(
        &self,
        step: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, StepError>,
    ) -> CommandResult<T> {
        let start = Instant::now();
        let mut backoff = BACKOFF_MIN;
        let mut printed = String::new();
        loop {
            let reason = match attempt().await {
                Ok(value) => return Ok(value),
                Err(StepError::Permanent(reason)) => {
                    return failed(format!("{step} failed: {reason}"));
                }
                Err(StepError::Transient(reason)) => reason,
            };
            if start.elapsed() >= self.timeout {
                let timeout = go::format_duration(self.timeout);
                return failed(format!("{step} timed out after {timeout} (--wait): {reason}"));
            }

            if reason != printed {
                println!("Waiting: {reason}");
                printed = reason;
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    // Each attempt reads the member list first: an earlier one may have succeeded without a
    // response.

    async fn remove(&self, id: u64) -> Result<(), StepError> {
        if self.client.members().await?.iter().any(|member| member.id == id) {
            self.client.remove_member(id).await?;
        }
        Ok(())
    }

    /// Returns the new member, and all members including it.
    async fn add(
        &self,
        urls: &[String],
        is_voter: bool,
    ) -> Result<(Member, Vec<Member>), StepError> {
        let mut members = self.client.members().await?;
        if let Some(added) = members.iter().find(|member| same_urls(&member.peer_urls, urls)) {
            return Ok((added.clone(), members));
        }

        let urls: Vec<&str> = urls.iter().map(String::as_str).collect();
        let added = if is_voter {
            self.client.add_member(&urls).await?
        } else {
            self.client.add_learner(&urls).await?
        };

        members.push(added.clone());
        Ok((added, members))
    }

    async fn promote(&self, id: u64, name: Option<&str>) -> Result<Member, StepError> {
        let members = self.client.members().await?;
        let Some(learner) = members.into_iter().find(|member| member.id == id) else {
            return Err(StepError::Permanent(format!("member {id:x} has been removed meanwhile")));
        };
        if learner.name.is_empty() {
            return Err(StepError::Transient(format!("member {id:x} has not started yet")));
        }
        if !learner.is_learner {
            return Ok(learner);
        }
        if let Some(name) = name.filter(|name| *name != learner.name) {
            return Err(StepError::Permanent(format!(
                "the learner has started as {}, not as {name}: if it is the replacement, pass --name={}",
                learner.name,
                shell_word(&learner.name)
            )));
        }

        let leader = client_of_leader(&self.client, &self.config).await;
        let committed = leader.call(&method::STATUS, &pb::StatusRequest {}).await?.raft_index;
        self.check_applied(&learner, committed).await?;
        leader.promote_member(id).await?;
        Ok(learner)
    }

    /// Checks that the learner is running and has applied the log up to `index`. The leader alone
    /// would also promote one that has 90% of the log and has crashed since.
    async fn check_applied(&self, learner: &Member, index: u64) -> Result<(), StepError> {
        let mut problem = "does not respond at its client URLs";
        for url in &learner.client_urls {
            let client = self.client.with_endpoints(url.as_str())?;
            match client.call(&method::STATUS, &pb::StatusRequest {}).await {
                Ok(status) if status.header.is_none_or(|header| header.member_id != learner.id) => {
                }
                Ok(status) if status.raft_applied_index >= index => return Ok(()),
                Ok(_) => problem = "is catching up",
                // It is running, but learners do not authenticate users: the leader decides.
                Err(Error::Refused(_)) => return Ok(()),
                Err(_) => {}
            }
        }
        Err(StepError::Transient(format!("learner {} {problem}", label(learner))))
    }
}
