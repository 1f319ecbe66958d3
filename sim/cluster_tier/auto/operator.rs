//! The end of a run: every listed member must come to vote. The operator does only what the manual
//! leaves to a person.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use madsim::time::{sleep, timeout};
use norn_node::{Member, Members, Method, quorum};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Host};
use prost::Message;

use super::deployment::{Deployment, Pod, Status, VOTERS_MAX, deployment};
use crate::cluster_tier::channel::{Channel, Rpc};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// With the smallest knobs, reading all keys takes seconds.
const RANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this long without a leader, the operator concludes that the majority is lost.
const LEADER_TIMEOUT: Duration = Duration::from_secs(12);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);

const ALL_VOTE: &str = "Once faults end and a quorum has data, every listed member votes.";
const NOTHING_LOST: &str = "Every member has every write that its cluster has acknowledged.";

/// Makes one call on a new connection. Returns `None` if it fails or times out.
pub(super) async fn call<R: Message + Default>(
    host: Host,
    method: Method,
    request: &impl Message,
) -> Option<R> {
    let call =
        async { Channel::open(host, CALL_TIMEOUT).await?.request(Rpc::of(method), request).await };
    let time_allowed = if method == Method::Range { RANGE_TIMEOUT } else { CALL_TIMEOUT };
    let result = timeout(time_allowed, call).await.ok()?;
    result.ok()
}

/// `nornctl member remove`.
pub(super) async fn remove(through: Host, id: u64) {
    deployment().note(through, format!("member remove {id:x}"));
    deployment().removals.borrow_mut().push(id);
    call::<()>(through, Method::MemberRemove, &pb::MemberRemoveRequest { id }).await;
}

/// Polls an installation until all its listed members vote, and intervenes as a person would.
pub(super) async fn converge(deployment: &Deployment, installation: usize) {
    let began = world::now();
    let mut led_at = world::now();
    while world::now() - began < CONVERGENCE_TIMEOUT {
        sleep(POLL_INTERVAL).await;

        let listed = deployment.listed(installation);
        let statuses: Vec<_> =
            listed.iter().filter_map(|host| deployment.pod(*host).status).collect();
        match statuses.iter().find(|status| status.has_leader) {
            Some(status) if has_converged(deployment, &listed, status.cluster).await => return,
            Some(status) => {
                led_at = world::now();
                clear_leftovers(deployment, installation, status.cluster).await;
            }
            None if world::now() - led_at < LEADER_TIMEOUT => {}
            None => {
                led_at = world::now();
                recover(deployment, installation);
            }
        }
    }
    fail_to_converge(deployment, installation);
}

fn fail_to_converge(deployment: &Deployment, installation: usize) {
    let describe = |host| {
        let Pod { entry, status, was_removed, .. } = deployment.pod(host);
        format!("@{host} {} removed: {was_removed} {status:x?}", entry.host_name)
    };
    let hosts = deployment.hosts(|pod| pod.installation == installation);
    let pods: Vec<_> = hosts.into_iter().map(describe).collect();
    deployment.fail(ALL_VOTE, pods.join("\n"));
}

/// Whether all listed pods vote in the cluster, and serve its acknowledged writes.
async fn has_converged(deployment: &Deployment, listed: &[Host], cluster: u64) -> bool {
    let votes = |status: Status| {
        status.cluster == cluster && status.members.voters().any(|member| member.id == status.id)
    };
    if !listed.iter().all(|host| deployment.pod(*host).status.is_some_and(votes)) {
        return false;
    }

    let acknowledged = deployment.acknowledged.borrow().clone();
    let key = Bytes::from_static(b"k");
    let range_end = Bytes::from_static(b"l");
    let mut all = pb::RangeRequest { key, range_end, ..Default::default() };
    let mut first = None;
    for host in listed {
        let Some(pb::RangeResponse { header, kvs, .. }) = call(*host, Method::Range, &all).await
        else {
            deployment.note(*host, "votes, but serves no read");
            return false;
        };

        let keys: BTreeSet<_> = kvs.iter().map(|pair| &pair.key).collect();
        let lost = acknowledged
            .iter()
            .find(|write| write.cluster == cluster && !keys.contains(&write.key));
        if lost.is_some() || *first.get_or_insert_with(|| kvs.clone()) != kvs {
            deployment.fail(NOTHING_LOST, format!("@{host} differs, or lacks {lost:x?}"));
        }

        // The other members are read at the first one's revision, so that their keys must be equal.
        if all.revision == 0 {
            all.revision = header.unwrap_or_default().revision;
        }
    }
    true
}

/// Empties the listed pods that were removed or have another cluster's data, and removes the
/// members that are neither listed nor running.
async fn clear_leftovers(deployment: &Deployment, installation: usize, cluster: u64) {
    for host in deployment.listed(installation) {
        let pod = deployment.pod(host);
        let is_foreign = |status: &Status| status.cluster != cluster && status.has_leaders_entries;
        if pod.was_removed || pod.is_superseded || pod.status.as_ref().is_some_and(is_foreign) {
            deployment.start(deployment.recreate(host, CrashKind::Process, false));
        }
    }

    let leads = |pod: &Pod| {
        pod.status.as_ref().is_some_and(|status| status.cluster == cluster && status.is_leader)
    };
    let Some(&leader) = deployment.hosts(leads).first() else { return };
    let members = deployment.pod(leader).status.expect("it leads").members;

    let is_full = members.len() >= VOTERS_MAX;
    for member in members.iter().filter(|member| !is_listed(deployment, installation, member)) {
        if is_full || member.is_learner || !is_running(deployment, cluster, member.id) {
            remove(leader, member.id).await;
        }
    }
}

fn is_listed(deployment: &Deployment, installation: usize, member: &Member) -> bool {
    deployment.spec(installation).list.iter().any(|entry| member.peer_urls == [entry.url()])
}

fn is_running(deployment: &Deployment, cluster: u64, id: u64) -> bool {
    let is_it = |status: &Status| (status.cluster, status.id) == (cluster, id);
    !deployment.hosts(|pod| pod.status.as_ref().is_some_and(is_it)).is_empty()
}

/// Does what the manual says about a cluster without a leader, if it has a reason to have none.
fn recover(deployment: &Deployment, installation: usize) {
    let listed = deployment.listed(installation);
    let needs_person = |host: &Host| {
        let pod = deployment.pod(*host);
        // It cannot know what has become of a member that is no longer listed.
        let knows_all = |status: &Status| {
            status.members.iter().all(|member| is_listed(deployment, installation, member))
        };
        pod.was_removed
            || pod.is_superseded
            || pod.status.is_some_and(|status| status.has_leaders_entries || !knows_all(&status))
    };

    let is_join_only = deployment.spec(installation).state == "join";
    let statuses = || listed.iter().filter_map(|host| Some((*host, deployment.pod(*host).status?)));
    let has_quorum = statuses().any(|(_, status)| can_be_elected(deployment, &status));
    if has_quorum || !(is_join_only || listed.iter().any(needs_person)) {
        return fail_to_converge(deployment, installation);
    }

    // One member that can continue forces a new cluster. Without one, the installation bootstraps
    // again.
    let can_continue = |(host, status): &(Host, Status)| {
        let is_voter = status.members.voters().any(|member| member.id == status.id);
        is_voter && !status.has_pending_change && deployment.volume(&deployment.pod(*host)).is_used
    };
    let survivor = statuses().find(can_continue);
    if let Some((_, Status { cluster, .. })) = survivor {
        // It may lack the last writes, and the cluster's history goes on from its own.
        deployment.acknowledged.borrow_mut().retain(|write| write.cluster != cluster);
        deployment.newest_members.borrow_mut().remove(&cluster);
    } else {
        deployment.installations.borrow_mut()[installation].spec.state = "auto";
    }

    for host in deployment.hosts(|pod| pod.installation == installation) {
        let is_survivor = survivor.as_ref().is_some_and(|(survivor, _)| *survivor == host);
        if !listed.contains(&host) {
            deployment.delete(host, CrashKind::Process);
        } else if is_survivor || needs_person(&host) || is_join_only {
            let host = deployment.recreate(host, CrashKind::Process, is_survivor);
            deployment.pods.borrow_mut()[host].forces_new_cluster = is_survivor;
            deployment.start(host);
        }
    }
}

/// Whether a member knows its cluster's newest members, and a quorum of them is running.
fn can_be_elected(deployment: &Deployment, own: &Status) -> bool {
    let newest: Members = deployment.newest_members.borrow()[&own.cluster].1.clone();
    let voters: Vec<_> = newest.voters().map(|member| member.id).collect();
    let running = voters.iter().filter(|id| is_running(deployment, own.cluster, **id));
    let is_changing = |other: &Status| other.cluster == own.cluster && other.has_pending_change;

    own.members.conf_state() == newest.conf_state()
        && voters.contains(&own.id)
        && running.count() >= quorum(voters.len())
        && deployment.hosts(|pod| pod.status.as_ref().is_some_and(is_changing)).is_empty()
}
