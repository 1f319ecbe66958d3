//! What one member knows: its mode, its data directory, and what each peer has said.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::epoch::{Epoch, EpochStart};
use crate::member::{Member, Position, Role};

/// Peer URLs by name, as in `--initial-cluster`.
pub type MemberList = BTreeMap<String, Vec<String>>;

/// How a member with an empty data directory finds its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// `--initial-cluster-state=auto`.
    Auto,
    /// `--initial-cluster-state=join`.
    Join,
    /// etcd's states `new` and `existing`, with which the operator changes the membership.
    Manual,
}

/// What a server does with the data that it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Activity {
    /// It takes part in its cluster.
    #[default]
    Running,
    /// It was restored or recovered, and has not passed the check of a new cluster.
    Unchecked,
    /// It has passed one round of that check, and serves unless the next one fails.
    Confirming,
    /// It has failed that check, and no longer tries.
    Expired,
    /// A peer has told it that it was removed.
    Removed,
    /// It has stopped, because another cluster or history has taken the place of its own.
    Superseded,
}

/// What an initialized data directory holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Data {
    /// The cluster ID.
    pub cluster: u64,
    /// The member ID. 0 if the server has not named it.
    pub member: u64,
    /// What the server does with it.
    pub activity: Activity,
    /// Whether the server leads, or has just heard from a leader.
    pub has_leader: bool,
    /// The ID of that leader. 0 if the server has not named one.
    pub leader: u64,
    /// Whether the log is a leader's or a restored one, and so may hold keys.
    pub is_used: bool,
    /// `None` from etcd, which does not report it.
    pub position: Option<Position>,
    /// The revision of the store, if the position is known.
    pub revision: i64,
    /// The entries in the log of a server without a leader that it has not applied, and that may
    /// each add a revision. They may have been acknowledged: a crash can lose the commit index.
    pub unapplied_writes: i64,
    /// The membership, as this log has it.
    pub members: Vec<Member>,
    /// Whether those are still the members that have bootstrapped the cluster.
    pub has_initial_members: bool,
    /// The IDs of the members that an operator has added, and that have never started.
    pub awaited: Vec<u64>,
    /// The server's current term. 0 if it has not named it.
    pub term: u64,
    /// Whether it has removed the member that asks.
    pub has_removed_asker: bool,
    /// Whether it has ever removed a member.
    pub has_removed_members: bool,
    /// A hash of the restored state with which the log began, if it is known.
    pub initial_state: Option<u64>,
    /// `None` if the cluster was bootstrapped, or the member has no record.
    pub epoch_start: Option<EpochStart>,
}

impl Data {
    /// Its epoch, with the history before it.
    pub fn epoch(&self) -> Epoch {
        Epoch {
            cluster: Some(self.cluster),
            member: Some(self.member),
            members: self.members.clone(),
            position: self.position,
            revision: self.revision,
            initial_state: self.initial_state,
            start: self.epoch_start.clone().map(Box::new),
        }
    }

    /// Whether the epoch that began with `start` has everything that this member has of its source.
    pub(crate) fn is_included_in(&self, start: &EpochStart) -> bool {
        let source = &start.source;
        if self.position.is_none() || self.may_only_repeat_ids_of(source) {
            return false;
        }

        let mut held = self.epoch();
        if source.position.is_some() {
            return start.includes(&held);
        }

        // A member that does not run has not applied the end of its log. That matters only if the
        // cluster of the snapshot had not removed it.
        let is_current = self.activity == Activity::Running || !source.has_member(self.member);
        held.revision = held.revision.saturating_add(self.unapplied_writes);

        is_current && start.includes(&held)
    }

    /// Whether `etcdutl`, which records no epoch, may have restored this under the IDs of `epoch`.
    pub(crate) fn may_only_repeat_ids_of(&self, epoch: &Epoch) -> bool {
        let has_other_state =
            self.initial_state.is_some() && self.initial_state != epoch.initial_state;

        has_other_state && self.epoch_start.is_none()
    }

    /// Whether `other` belongs to another cluster. Two clusters have the same ID if one was forced,
    /// or both were restored with the same token. They then differ in their members.
    pub(crate) fn is_foreign(&self, other: &Data) -> bool {
        let knows_other = self.member_with_id(other.member).is_some();
        let is_known = other.member_with_id(self.member).is_some();

        // A member that is catching up has an outdated membership, and is known to the others.
        let is_member = |data: &Data| data.member_with_id(data.member).is_some();
        let are_strangers = !knows_other && !is_known && is_member(self) && is_member(other);

        self.cluster != other.cluster
            || are_strangers
            || (self.has_other_leader_than(other) && !(knows_other && is_known))
    }

    fn has_other_leader_than(&self, other: &Data) -> bool {
        self.leader != 0 && other.leader != 0 && self.leader != other.leader
    }

    /// Whether the log has nothing but the entries of a bootstrap or a restore.
    pub(crate) fn has_never_had_leader(&self) -> bool {
        self.position.is_some_and(Position::is_before_first_leader)
    }

    pub(crate) fn member_with_id(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(crate) fn member_at(&self, urls: &[String]) -> Option<&Member> {
        self.members.iter().find(|member| member.is_at(urls))
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.role == Role::Voter)
    }
}

/// What is known about a server's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a situation has only a few servers")]
pub enum Directory {
    /// The server has not responded, so it may hold anything.
    Unknown {
        /// The URL, and the error.
        cause: String,
    },
    /// The server has responded, but would not tell.
    Refused {
        /// The URL, and the server's reason.
        cause: String,
        /// Whether it is known to belong to some cluster with a leader.
        has_leader: bool,
    },
    /// The server has said that it has no data.
    Empty {
        /// The ID that it has generated for itself.
        member: u64,
    },
    /// The files are corrupt or incomplete, or the member is known to have lost some.
    Unusable,
    /// It belongs to a member.
    Data(Data),
}

/// Why a peer's directory is [unknown](Directory::Unknown).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueryFailure {
    /// No server has responded.
    #[default]
    Unreachable,
    /// The server is opening its data directory.
    Starting,
    /// A server runs there, but one side refuses the other's certificate.
    Tls,
}

/// The terms on which an empty server takes part in a bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// Its `--initial-cluster`.
    pub list: MemberList,
    /// Whether it has the state `auto`.
    pub(crate) may_bootstrap: bool,
    /// Whether `nornctl init` has just asked it for a bootstrap.
    pub is_init_requested: bool,
}

impl Offer {
    /// The offer of a server that `nornctl init` has not asked.
    pub fn new(list: MemberList, may_bootstrap: bool) -> Offer {
        Offer { list, may_bootstrap, is_init_requested: false }
    }
}

/// A server: the one that asks, or a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Its name in `--initial-cluster` or in the membership, or else its URL.
    pub name: String,
    /// The URLs at which it was dialled.
    pub peer_urls: Vec<String>,
    /// Whether it is in `--initial-cluster`.
    pub is_listed: bool,
    /// Whether the asking member exchanges Raft messages with it.
    pub is_connected: bool,
    /// Its `--data-dir`, if it has named it.
    pub data_dir: Option<String>,
    /// Its `--wal-dir`, if it has one.
    pub wal_dir: Option<String>,
    /// What it holds.
    pub directory: Directory,
    /// Why that is unknown, if it is.
    pub failure: QueryFailure,
    /// Its terms for a bootstrap, if it is empty.
    pub offer: Option<Offer>,
    /// Whether it is known to have another `--initial-cluster-token`.
    pub has_other_token: bool,
}

impl Server {
    /// A listed server that is not connected, and has named no paths.
    pub fn new(name: &str, peer_urls: &[String], directory: Directory) -> Server {
        Server {
            name: name.to_owned(),
            peer_urls: peer_urls.to_vec(),
            is_listed: true,
            is_connected: false,
            data_dir: None,
            wal_dir: None,
            directory,
            failure: QueryFailure::Unreachable,
            offer: None,
            has_other_token: false,
        }
    }

    /// What it holds, if that is known to be a member's data.
    pub fn data(&self) -> Option<&Data> {
        match &self.directory {
            Directory::Data(data) => Some(data),
            _ => None,
        }
    }

    /// The ID that it has reported. `None` if it has sent no report.
    pub(crate) fn member_id(&self) -> Option<u64> {
        match &self.directory {
            Directory::Empty { member } => Some(*member),
            Directory::Data(data) => Some(data.member),
            _ => None,
        }
    }

    /// Whether its log has it at the URLs at which it was dialled.
    pub(crate) fn is_at_registered_url(&self) -> bool {
        let member = self.data().and_then(|data| data.member_with_id(data.member));
        member.is_some_and(|member| member.is_at(&self.peer_urls))
    }

    pub(crate) fn is_silent(&self) -> bool {
        matches!(self.directory, Directory::Unknown { .. })
    }

    /// Whether it runs, but one side refuses the other's certificate.
    pub fn has_tls_error(&self) -> bool {
        self.failure == QueryFailure::Tls
    }

    pub(crate) fn is_unusable(&self) -> bool {
        self.directory == Directory::Unusable
    }

    pub(crate) fn has_refused(&self) -> bool {
        matches!(self.directory, Directory::Refused { .. })
    }

    /// Whether it can vote as this member of this cluster.
    fn runs_as(&self, cluster: u64, voter: &Member) -> bool {
        match &self.directory {
            // The server is an initial member, and is about to start.
            Directory::Empty { member } => *member == voter.id,
            Directory::Data(data) => {
                // With the state `new`, a member that has lost its disk starts under its old ID.
                let has_lost_data = voter.has_run && !data.is_used;
                let has_identity = (data.cluster, data.member) == (cluster, voter.id);

                data.activity == Activity::Running && has_identity && !has_lost_data
            }
            _ => false,
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let data = match &self.directory {
            Directory::Unknown { cause } | Directory::Refused { cause, .. } => {
                return write!(f, "{name} at {cause}");
            }
            Directory::Empty { .. } => return write!(f, "{name} is empty"),
            Directory::Unusable => return write!(f, "{name} cannot use its data"),
            Directory::Data(data) => data,
        };

        let relation = match data.activity {
            Activity::Running => "is in",
            Activity::Unchecked | Activity::Confirming => "waits to start",
            Activity::Expired => "has given up starting",
            Activity::Removed => "was removed from",
            Activity::Superseded => "has stopped in",
        };
        write!(f, "{name} {relation} cluster {:x}", data.cluster)?;

        // Under a leader, the position changes with every write.
        match data.position {
            _ if data.has_leader => write!(f, ", which has a leader"),
            Some(position) => write!(f, " at {position}, revision {}", data.revision),
            None => Ok(()),
        }
    }
}

/// A member to whose log no leader has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FirstStart {
    /// The ID of the cluster that it is to be in.
    pub cluster: u64,
    /// Its member ID.
    pub member: u64,
    /// Whether it has initialized its data directory.
    pub has_log: bool,
    /// Whether a tool has restored that log from a snapshot.
    pub is_restored: bool,
    /// A hash of the state with which that log begins, if it is known.
    pub initial_state: Option<u64>,
}

/// Everything that one member knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Situation {
    /// Its `--initial-cluster-state`.
    pub(crate) mode: Mode,
    /// The member itself.
    pub own: Server,
    /// The servers that it has queried.
    pub peers: Vec<Server>,
    /// Its `--initial-cluster`.
    pub list: MemberList,
    /// Whether `nornctl init` has just asked it for a bootstrap.
    pub is_init_requested: bool,
    /// The initial members of a bootstrap, if its previous round has found them all empty.
    pub confirmed: Option<Vec<Member>>,
    /// Whether it has `auto` or `join`, and has not heard from a leader since its start.
    pub awaits_first_leader: bool,
    /// Set while it asks a peer whether its ID has been used.
    pub first_start: Option<FirstStart>,
    /// The ending of the names under which files are moved aside, such as a Unix time.
    pub suffix: u64,
    /// Whether the member has begun its cluster by itself, on an empty directory.
    pub has_bootstrapped_alone: bool,
    /// Whether a peer has sent it a message with another log ID.
    pub has_met_other_log: bool,
    /// Whether it reports another cluster, which may only have claimed to be one.
    pub has_met_other_cluster: bool,
    /// Whether the member and its leader or follower have committed different entries.
    pub has_diverged: bool,
    /// A successor against which the operator has chosen the member's cluster.
    pub rejected: Option<u64>,
    /// With `--force-new-cluster`, what the member would report without that flag.
    pub without_force: Option<Data>,
}

impl Situation {
    /// What `own` knows after it has queried `peers`.
    pub fn new(mode: Mode, own: Server, peers: Vec<Server>) -> Situation {
        Situation {
            mode,
            own,
            peers,
            list: MemberList::new(),
            is_init_requested: false,
            confirmed: None,
            awaits_first_leader: false,
            first_start: None,
            suffix: 0,
            has_bootstrapped_alone: false,
            has_met_other_log: false,
            has_met_other_cluster: false,
            has_diverged: false,
            rejected: None,
            without_force: None,
        }
    }

    /// Completes the data of a member that has joined through a peer without a record, with the
    /// record of another member.
    pub(crate) fn with_inherited_start(&self, data: &Data) -> Data {
        let members =
            self.holders().map(|(_, other)| other).filter(|other| !data.is_foreign(other));
        let epoch_start =
            [data].into_iter().chain(members).find_map(|data| data.epoch_start.clone());

        Data { epoch_start, ..data.clone() }
    }

    /// The servers with data, including the member itself.
    pub(crate) fn holders(&self) -> impl Iterator<Item = (&Server, &Data)> {
        let servers = self.peers.iter().chain([&self.own]);
        servers.filter_map(|server| Some((server, server.data()?)))
    }

    /// Whether the cluster of `data` has a leader, or so many running voters that it can elect one.
    /// Either way, it has every write that it has acknowledged.
    pub(crate) fn is_available(&self, data: &Data) -> bool {
        if data.activity != Activity::Running {
            return false;
        }
        if data.has_leader {
            return true;
        }

        let newest = self.newest_in_cluster(data);
        let is_running = |voter: &&Member| {
            let mut servers = self.peers.iter().chain([&self.own]);
            servers.any(|server| server.runs_as(data.cluster, voter))
        };
        newest.voters().filter(is_running).count() > newest.voters().count() / 2
    }

    /// The data of the running member with the newest log in the cluster of `data`. An older log
    /// may have an outdated membership, and a member that has just joined has none.
    pub(crate) fn newest_in_cluster<'a>(&'a self, data: &'a Data) -> &'a Data {
        let is_member =
            |other: &&Data| !data.is_foreign(other) && other.activity == Activity::Running;
        let in_cluster = self.holders().map(|(_, other)| other).filter(is_member);

        in_cluster.max_by_key(|other| other.position).unwrap_or(data)
    }

    /// The peers whose clusters are available.
    pub(crate) fn available_peers(&self) -> impl Iterator<Item = (&Server, &Data)> {
        let holders = self.peers.iter().filter_map(|peer| Some((peer, peer.data()?)));
        holders.filter(|(_, data)| self.is_available(data))
    }

    /// The state of each peer, for the operator.
    pub fn describe_peers(&self) -> String {
        if self.peers.is_empty() {
            return "no other member is listed".to_owned();
        }

        let states: Vec<String> = self.peers.iter().map(Server::to_string).collect();
        states.join("; ")
    }
}
