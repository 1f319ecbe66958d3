//! What was observed of a cluster, as plain data.

use std::time::Duration;

use norn_membership::{Advice, Remedy};
use norn_proto::etcdserverpb as pb;
use norn_proto::nornpb::TopResponse;
use serde::Deserialize;

use crate::commands::metrics::Metrics;

/// Why something could not be observed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unavailable(pub String);

impl Unavailable {
    pub(crate) fn new(reason: impl ToString) -> Unavailable {
        Unavailable(reason.to_string())
    }
}

pub(super) type Observed<T> = Result<T, Unavailable>;

fn borrow<T>(observed: &Observed<T>) -> Observed<&T> {
    observed.as_ref().map_err(Clone::clone)
}

pub(super) struct Cluster {
    /// Since the Unix epoch, by this machine's clock.
    pub time: Duration,
    pub listing: Observed<pb::MemberListResponse>,
    /// The listed members, and then the endpoints that belong to none of them.
    pub members: Vec<Member>,
    pub prefixes: Observed<Prefixes>,
    /// `None` without `--backup`.
    pub backup: Option<Observed<Vec<Timeline>>>,
}

/// The end of one history, from the output of `nornbackup list --write-out json`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Timeline {
    #[serde(rename = "timeline")]
    pub number: u32,
    pub cluster_id: u64,
    pub revision: i64,
    /// Whether no later timeline has replaced it.
    pub is_current: bool,
    /// The last hash that its cluster has computed.
    pub hash: Option<RecordedHash>,
    /// The number of revisions in other timelines that the recovery of its cluster has left out.
    pub left_out: i64,
    /// Whether the cluster has another hash at that revision.
    #[serde(skip)]
    pub is_contradicted: bool,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct RecordedHash {
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u32,
}

#[derive(Clone)]
pub(super) struct Member {
    pub listed: Option<pb::Member>,
    /// Empty if the member has never started.
    pub endpoint: String,
    /// All first samples are complete before any second one begins.
    pub first: Sample,
    pub second: Sample,
    /// The checks that fail in `/readyz`, such as `membership failed: ...`.
    pub unready: Observed<Vec<String>>,
    /// What a Norn member concludes from the reports of its peers. `None`: all is well, or it has
    /// not said.
    pub advice: Option<Advice>,
    /// When the certificate chain of the endpoint expires, in Unix time. `None`: it has no TLS.
    pub certificate_expiry: Observed<Option<i64>>,
    pub load: Observed<TopResponse>,
    pub hash: Observed<pb::HashKvResponse>,
    /// The seconds by which its clock is at least ahead of this machine's, or behind if negative.
    /// `None`: it does not tell its time.
    pub clock_offset: Option<f64>,
    /// Whether it has this cluster's ID, but another history.
    pub has_other_history: bool,
}

/// A status needs a login, which needs a quorum, and metrics may be on another port. So a figure
/// that both have comes from whichever is available.
#[derive(Clone)]
pub(super) struct Sample {
    pub status: Observed<pb::StatusResponse>,
    pub metrics: Observed<Metrics>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Prefixes {
    /// Largest first.
    pub groups: Vec<Prefix>,
    /// The number of keys that the survey did not reach.
    pub unexamined: u64,
    /// The sum over the sampled keys of their bytes times their version, and of only their bytes.
    pub written_bytes: u64,
    pub sampled_bytes: u64,
}

impl Prefixes {
    /// The estimated size of all current values. `None`: the survey is incomplete.
    pub(crate) fn bytes(&self) -> Option<u64> {
        let sum = self.groups.iter().fold(0, |sum: u64, group| sum.saturating_add(group.bytes));
        (self.unexamined == 0).then_some(sum)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Prefix {
    pub name: Vec<u8>,
    pub keys: u64,
    /// Estimated from its first keys.
    pub bytes: u64,
}

impl Sample {
    pub(crate) fn unavailable(reason: &Unavailable) -> Sample {
        Sample { status: Err(reason.clone()), metrics: Err(reason.clone()) }
    }

    pub(crate) fn responds(&self) -> bool {
        self.status.is_ok() || self.metrics.is_ok()
    }

    pub(crate) fn status(&self) -> Observed<&pb::StatusResponse> {
        borrow(&self.status)
    }

    pub(crate) fn metrics(&self) -> Observed<&Metrics> {
        borrow(&self.metrics)
    }

    pub(crate) fn metric(&self, name: &str) -> Observed<f64> {
        self.metrics()?.value(name).ok_or_else(|| Unavailable(format!("its metrics lack {name}")))
    }

    fn figure(&self, field: fn(&pb::StatusResponse) -> u64, metric: &str) -> Observed<u64> {
        self.status().map(field).or_else(|_| Ok(self.metric(metric)? as u64))
    }

    pub(crate) fn header(&self) -> Option<pb::ResponseHeader> {
        self.status.as_ref().ok()?.header
    }

    pub(crate) fn id(&self) -> Option<u64> {
        self.header().map(|header| header.member_id).or_else(|| self.id_in_metrics())
    }

    fn id_in_metrics(&self) -> Option<u64> {
        self.metrics().ok()?.series("etcd_server_id").next()?.id("server_id")
    }

    /// Whether the status and the metrics come from different members.
    pub(crate) fn mixes_members(&self) -> bool {
        self.id_in_metrics().is_some_and(|id| Some(id) != self.id())
    }

    pub(crate) fn has_leader(&self) -> Observed<bool> {
        Ok(self.figure(|status| status.leader, "etcd_server_has_leader")? != 0)
    }

    pub(crate) fn is_leader(&self) -> bool {
        let leads = |status: &pb::StatusResponse| {
            status.header.is_some_and(|header| header.member_id == status.leader).into()
        };
        self.figure(leads, "etcd_server_is_leader") == Ok(1)
    }

    pub(crate) fn committed(&self) -> Observed<u64> {
        self.figure(|status| status.raft_index, "etcd_server_proposals_committed_total")
    }

    pub(crate) fn applied(&self) -> Observed<u64> {
        self.figure(|status| status.raft_applied_index, "etcd_server_proposals_applied_total")
    }

    pub(crate) fn size(&self) -> Observed<u64> {
        self.figure(|status| status.db_size as u64, "etcd_mvcc_db_total_size_in_bytes")
    }

    pub(crate) fn size_in_use(&self) -> Observed<u64> {
        self.figure(
            |status| status.db_size_in_use as u64,
            "etcd_mvcc_db_total_size_in_use_in_bytes",
        )
    }

    pub(crate) fn quota(&self) -> Observed<u64> {
        // The status of etcd 3.5 has no quota.
        let quota = match self.status().map(|status| status.db_size_quota) {
            Ok(quota) if quota != 0 => quota,
            _ => self.metric("etcd_server_quota_backend_bytes")? as i64,
        };
        let positive = u64::try_from(quota).ok().filter(|quota| *quota > 0);
        positive.ok_or_else(|| Unavailable::new("it has no quota"))
    }

    /// The WAL's fsyncs since the start: upper bounds in seconds, with cumulative counts.
    pub(crate) fn fsyncs(&self) -> Observed<Vec<(f64, f64)>> {
        let buckets = self.metrics()?.series("etcd_disk_wal_fsync_duration_seconds_bucket");
        let buckets: Vec<(f64, f64)> = buckets
            .filter_map(|bucket| Some((bucket.label("le")?.parse().ok()?, bucket.value)))
            .collect();
        if buckets.is_empty() {
            return Err(Unavailable::new("its metrics lack the fsync durations"));
        }
        Ok(buckets)
    }

    /// The server and its version, such as `etcd 3.5.21`.
    pub(crate) fn build(&self) -> Observed<String> {
        let build = self.metrics()?.build();
        let build = build.ok_or_else(|| Unavailable::new("its metrics name no version"))?;
        Ok(format!("{} {} {}", build.server, build.version, build.commit).trim_end().to_owned())
    }
}

impl Member {
    /// A member of which nothing has been observed, for this reason.
    pub(crate) fn unobserved(endpoint: &str, reason: &Unavailable) -> Member {
        Member {
            listed: None,
            endpoint: endpoint.to_owned(),
            first: Sample::unavailable(reason),
            second: Sample::unavailable(reason),
            unready: Err(reason.clone()),
            advice: None,
            certificate_expiry: Err(reason.clone()),
            load: Err(reason.clone()),
            hash: Err(reason.clone()),
            clock_offset: None,
            has_other_history: false,
        }
    }

    pub(crate) fn id(&self) -> Option<u64> {
        self.listed.as_ref().map(|listed| listed.id).or_else(|| self.first.id())
    }

    /// Its name, or else its ID if it is listed, or else its endpoint.
    pub(crate) fn label(&self) -> String {
        match &self.listed {
            Some(listed) if listed.name.is_empty() => format!("{:x}", listed.id),
            Some(listed) => listed.name.clone(),
            None => self.endpoint.clone(),
        }
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.listed.as_ref().is_some_and(|listed| !listed.is_learner)
    }

    pub(crate) fn responds(&self) -> bool {
        self.second.responds() || self.waits_for().is_some()
    }

    /// The error with which this command or the server has refused the other's certificate.
    pub(crate) fn certificate_error(&self) -> Option<&Unavailable> {
        let errors = [self.certificate_expiry.as_ref().err(), self.unready.as_ref().err()];

        // A server that refuses the client's certificate may say only `UnknownCA`.
        let is_about_certificate = |error: &&Unavailable| {
            let text = error.0.to_lowercase();
            text.contains("certificate") || text.contains("fatal alert")
        };

        errors.into_iter().flatten().find(is_about_certificate)
    }

    /// Why a member with automatic membership serves no clients.
    pub(crate) fn waits_for(&self) -> Option<&str> {
        self.unready.iter().flatten().find_map(|line| line.strip_prefix("membership failed: "))
    }

    /// The member's advice, if it asks anything of the operator.
    pub(crate) fn instruction(&self) -> Option<&Advice> {
        self.advice.as_ref().filter(|advice| advice.remedy != Remedy::Wait)
    }

    pub(crate) fn role(&self) -> &'static str {
        match &self.listed {
            _ if self.endpoint.is_empty() => "unstarted",
            _ if self.waits_for().is_some() => "waiting",
            _ if !self.responds() => "unreachable",
            _ if self.second.is_leader() => "leader",
            _ if self.second.has_leader() == Ok(false) => "leaderless",
            Some(listed) if listed.is_learner => "learner",
            None if self.second.status().is_ok_and(|status| status.is_learner) => "learner",
            _ => "follower",
        }
    }

    pub(crate) fn is_connected_to(&self, peer: &Member) -> Observed<bool> {
        Ok(self.second.metrics()?.active_peers().any(|id| Some(id) == peer.id()))
    }
}

impl Cluster {
    pub(crate) fn id(&self) -> Option<u64> {
        Some(self.listing.as_ref().ok()?.header?.cluster_id)
    }

    /// The ID of the member's cluster, if that is not this one.
    pub(crate) fn foreign_id(&self, member: &Member) -> Option<u64> {
        let theirs = member.first.header()?.cluster_id;
        let ours = self.id()?;
        (theirs != ours).then_some(theirs)
    }

    /// Fails unless the figures of this member describe this cluster.
    pub(crate) fn ensure_serving(&self, member: &Member) -> Observed<()> {
        let reason = match member {
            _ if member.endpoint.is_empty() => "it has never started",
            _ if member.waits_for().is_some() => "it waits to serve",
            _ if !member.responds() => "it does not respond",
            _ if self.foreign_id(member).is_some() || member.has_other_history => {
                "it belongs to another cluster"
            }
            _ => return Ok(()),
        };
        Err(Unavailable::new(reason))
    }

    pub(crate) fn serving(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| self.ensure_serving(member).is_ok())
    }

    /// The number of entries that were committed at the first sample, and that the member had not
    /// applied at the second. Writes between the samples therefore never count as lag.
    pub(crate) fn lag(&self, member: &Member) -> Observed<u64> {
        self.ensure_serving(member)?;
        let committed = self.serving().filter_map(|other| other.first.committed().ok()).max();
        Ok(committed.unwrap_or(0).saturating_sub(member.second.applied()?))
    }
}
