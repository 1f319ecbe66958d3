//! Checks each claim of the safety table in `docs/internals/membership.md` when the decision is
//! made.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};
use norn_node::{ChangeContext, JoinRequest, Method, Node, NodeInput, quorum};
use norn_raft::{ConfChange, ConfChangeKind, EntryKind, Index, codec};
use norn_server::platform::runtime::simulated::{Host, now};

use super::deployment::{Deployment, Pod, VOTERS_MAX};

/// No request to join takes longer: its timeouts, and pauses of the leader.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(20);
/// A member whose message is this recent is connected.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

const ONE_CLUSTER: &str =
    "A cluster is bootstrapped only if all listed members were empty at once.";
const ONE_DIRECTORY: &str = "A member ID belongs to one data directory.";
const NEVER_REUSED: &str = "A data directory with data keeps its identity.";
const ONLY_ON_REQUEST: &str = "The members change only for a server that has asked to join.";
const CALLED_BACK: &str = "A server is admitted only if its URL leads to it.";
const QUORUM_KEPT: &str = "A change needs a responding quorum before and after it.";
const PREDECESSOR_ONLY: &str = "Only a disconnected member with the same URL is replaced.";
const CAUGHT_UP: &str = "A learner votes only after it has caught up.";

fn require(holds: bool, invariant: &'static str, detail: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(Failure::new(invariant, detail())) }
}

/// The period in which an empty server has had an ID.
struct GeneratedId {
    host: Host,
    pod: Pod,
    from: Duration,
    /// The last time at which it was known to have it still.
    until: Duration,
    is_current: bool,
    /// The cluster of which it is an initial member.
    initial_in: Option<u64>,
}

/// What one process has seen.
#[derive(Default)]
struct Process {
    has_turned: bool,
    checked_index: u64,
    /// The requests of the current turn.
    joins: Vec<JoinRequest>,
    barriers: Vec<Duration>,
    /// When each name last resolved to each volume.
    lookups: BTreeMap<(String, usize), Duration>,
    heard: BTreeMap<u64, Duration>,
    streams: BTreeSet<u64>,
    disconnected: BTreeMap<u64, Duration>,
    /// When its commit index reached each value.
    commits: BTreeMap<u64, Duration>,
}

pub(super) struct Monitors {
    deployment: Rc<Deployment>,
    ids: BTreeMap<u64, GeneratedId>,
    clusters: BTreeSet<u64>,
    /// By machine and incarnation.
    processes: BTreeMap<(Host, u64), Process>,
}

impl Monitors {
    pub(super) fn new(deployment: Rc<Deployment>) -> Monitors {
        Monitors {
            deployment,
            ids: Default::default(),
            clusters: Default::default(),
            processes: Default::default(),
        }
    }

    fn process(&mut self, host: Host) -> &mut Process {
        self.processes.entry((host, self.deployment.pods.borrow()[host].incarnation)).or_default()
    }

    /// Ends the period of every ID whose process has ended, and of that on `ending`.
    fn update_ids(&mut self, ending: Host) {
        let pods = self.deployment.pods.borrow();
        for id in self.ids.values_mut().filter(|id| id.is_current) {
            let pod = &pods[id.host];
            let has_ended = pod.incarnation != id.pod.incarnation;
            id.until = if has_ended { pod.killed_at } else { now() };
            id.is_current = !has_ended && id.host != ending;
        }
    }

    pub(super) fn on_generated(&mut self, host: Host, id: u64) {
        self.update_ids(host);
        let pod = self.deployment.pod(host);
        let from = now();
        let until = now();
        let generated = GeneratedId { host, pod, from, until, is_current: true, initial_in: None };
        self.ids.insert(id, generated);
    }

    pub(super) fn on_lookup(&mut self, from: Host, name: &str, to: Host) {
        let volume = self.deployment.pods.borrow()[to].volume;
        self.process(from).lookups.insert((name.to_owned(), volume), now());
    }

    pub(super) fn on_input(&mut self, host: Host, input: &NodeInput) {
        let process = self.process(host);
        match *input {
            NodeInput::Join(ref request) => process.joins.push(request.clone()),
            NodeInput::Call { method: Method::Barrier, .. } => process.barriers.push(now()),
            NodeInput::Message(ref message) => _ = process.heard.insert(message.from.0, now()),
            NodeInput::PeerActive { peer, is_active: true } => _ = process.streams.insert(peer),
            NodeInput::PeerActive { peer, is_active: false } => {
                process.streams.remove(&peer);
                process.disconnected.insert(peer, now());
            }
            _ => {}
        }
    }

    pub(super) fn on_turn(&mut self, host: Host, node: &Node) {
        if let Err(Failure { invariant, detail, .. }) = self.check_turn(host, node) {
            self.deployment.fail(invariant, format!("@{host}: {detail}"));
        }
    }

    fn check_turn(&mut self, host: Host, node: &Node) -> CheckResult {
        if !self.process(host).has_turned {
            self.process(host).has_turned = true;
            self.update_ids(host);
            self.check_start(host, node)?;
        }

        let raft = node.raft();
        let last = raft.last_index().0;
        let process = self.process(host);
        process.commits.entry(raft.committed().0).or_insert_with(now);
        let joins = std::mem::take(&mut process.joins);
        let checked = std::mem::replace(&mut process.checked_index, last);
        if !node.is_leader() {
            return Ok(());
        }

        // Only the changes of its own term are this leader's decisions.
        for entry in (checked + 1..=last).filter_map(|index| raft.entry(Index(index))) {
            if entry.kind == EntryKind::ConfChange && entry.term == raft.term() {
                let change = codec::decode_conf_change(entry.data.clone()).expect("a change");
                self.check_change(host, node, &change, &joins)?;
            }
        }
        Ok(())
    }

    /// Checks the identity with which a process has started, if its volume did not have it before.
    fn check_start(&mut self, host: Host, node: &Node) -> CheckResult {
        let pod = self.deployment.pod(host);
        let cluster = node.cluster_id();
        let id = node.id();
        let volume = self.deployment.volume(&pod);
        let is_new_cluster = self.clusters.insert(cluster);
        if volume.identity == Some((cluster, id)) || pod.spec.state == "new" {
            return Ok(());
        }

        require(!volume.is_used, NEVER_REUSED, || format!("{volume:x?} is now {id:x}"))?;
        let is_own = self.ids.get(&id).is_some_and(|generated| generated.pod.volume == pod.volume);
        require(is_own, ONE_DIRECTORY, || format!("it has not generated {id:x}"))?;

        if is_new_cluster { self.check_bootstrap(&pod, node) } else { Ok(()) }
    }

    /// Checks that all initial members agree on the list, and were empty at one common moment.
    fn check_bootstrap(&mut self, own: &Pod, node: &Node) -> CheckResult {
        let cluster = node.cluster_id();
        let mut names = BTreeSet::new();
        let mut from = Duration::ZERO;
        let mut until = now();

        for voter in node.raft().conf_state().voters {
            let unknown = || Failure::new(ONE_CLUSTER, format!("no server has generated {voter}"));
            let id = self.ids.get_mut(&voter.0).ok_or_else(unknown)?;
            let Pod { installation, spec, entry, .. } = &id.pod;
            let agrees =
                *installation == own.installation && *spec == own.spec && spec.state == "auto";
            require(agrees, ONE_CLUSTER, || {
                format!("{voter} has {spec:?} of installation {installation}")
            })?;

            let is_free = id.initial_in.replace(cluster).is_none_or(|other| other == cluster);
            require(is_free, ONE_CLUSTER, || format!("{voter} is in two clusters"))?;

            from = from.max(id.from);
            until = until.min(id.until);
            names.insert(entry.name.clone());
        }

        require(names.len() == own.spec.list.len(), ONE_CLUSTER, || format!("only {names:?}"))?;
        require(from <= until, ONE_CLUSTER, || {
            format!("one ID ends {until:?}, one begins {from:?}")
        })?;

        // A process that was left running can stand in for its successor: a documented limit.
        let may_be_stale =
            self.deployment.installations.borrow()[own.installation].has_left_processes;
        let with_data = self.deployment.hosts(|pod| {
            let is_listed =
                pod.installation == own.installation && own.spec.list.contains(&pod.entry);
            // Another limit: a member whose list omits this one may have bootstrapped meanwhile.
            is_listed && pod.spec.list.contains(&own.entry) && self.deployment.volume(pod).is_used
        });
        require(may_be_stale || with_data.is_empty(), ONE_CLUSTER, || {
            format!("{with_data:?} have data")
        })
    }

    /// Checks a change that a leader has just appended to its log.
    fn check_change(
        &mut self,
        host: Host,
        node: &Node,
        change: &ConfChange,
        joins: &[JoinRequest],
    ) -> CheckResult {
        let id = change.node_id.0;
        let is_removal = change.kind == ConfChangeKind::RemoveNode;
        let describe = || format!("{:?} {id:x} for {joins:x?}", change.kind);
        if is_removal && change.context.is_empty() {
            let is_wanted = self.deployment.removals.borrow().contains(&id);
            return require(is_wanted, ONLY_ON_REQUEST, describe);
        }

        // The change must have been caused by a request to join in this turn.
        let context: ChangeContext = serde_json::from_slice(&change.context).expect("a context");
        let has_url = |join: &JoinRequest| join.peer_urls.starts_with(&context.member.peer_urls);
        let is_cause = |join: &&JoinRequest| join.id == id || (is_removal && has_url(join));
        let join = joins.iter().find(is_cause);
        let sender = join.and_then(|join| Some((join, self.ids.get(&join.id)?.pod.clone())));
        let (join, sender) = sender.ok_or_else(|| Failure::new(ONLY_ON_REQUEST, describe()))?;

        let leader = self.deployment.pod(host);
        let volume = self.deployment.volume(&sender);
        let is_invited = sender.installation == leader.installation && leader.spec.state != "new";
        let is_free = volume
            .identity
            .is_none_or(|(cluster, member)| member != join.id || cluster == node.cluster_id());
        require(is_invited && (is_free || !context.is_promote), ONLY_ON_REQUEST, describe)?;

        let process = self.process(host);
        let is_recent = |at: &&Duration| now() - **at <= REQUEST_TIME_MAX;
        let lookup = process.lookups.get(&(sender.entry.host_name.clone(), sender.volume));
        require(lookup.filter(is_recent).is_some(), CALLED_BACK, describe)?;

        let since = process.barriers.iter().find(is_recent).copied().unwrap_or(Duration::MAX);
        let responds = |voter: &&u64| {
            let is_joining = context.is_promote && **voter == id;
            **voter == node.id() || is_joining || process.heard.get(voter) >= Some(&since)
        };

        // A sole voter has already applied the change.
        let mut before: BTreeSet<_> = node.members().voters().map(|member| member.id).collect();
        before.retain(|voter| !context.is_promote || *voter != id);
        let mut after = before.clone();
        if context.is_promote {
            after.insert(id);
        }
        if is_removal {
            after.remove(&id);
        }

        let has_quorum =
            |voters: &BTreeSet<u64>| voters.iter().filter(responds).count() >= quorum(voters.len());
        require(has_quorum(&before) && has_quorum(&after), QUORUM_KEPT, describe)?;
        require(after.len() <= VOTERS_MAX, QUORUM_KEPT, describe)?;

        if is_removal {
            let heard = process.heard.get(&id).filter(|at| now() - **at < HEARTBEAT_INTERVAL);
            let is_connected =
                process.streams.contains(&id) || heard > process.disconnected.get(&id);
            let has_url = |member: &norn_node::Member| member.peer_urls == [sender.entry.url()];
            let is_predecessor = node.members().member(id).is_none_or(has_url) && id != join.id;
            require(is_predecessor && !is_connected, PREDECESSOR_ONLY, describe)?;
        }

        // The request has arrived at the earliest when the commit index became what it names.
        let next = process.commits.range(join.commit + 1..).next();
        let is_fresh = next.is_none_or(|(_, at)| is_recent(&at));
        let holds = is_fresh && volume.last_index >= join.commit;
        require(holds || !context.is_promote, CAUGHT_UP, || format!("{volume:?}: {}", describe()))
    }
}
