//! The choice of a copy, the stated loss, and the decisions of running members, beside a model
//! that knows the true history. `PROPTEST_CASES` sets the number of sequences.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use norn_membership::{
    Data, Directory, Epoch, EpochKind, EpochStart, Lineage, Member, Mode, Position, Server,
    Situation, Verdict, decide, find_other_clusters, first_revision,
};
use norn_mvcc::KeyValue;
use norn_node::Terms;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::{Value, json};

use super::contents::{Contents, Precision};
use super::history::History;
use super::selection::{mark_diverged, recommend, share_records};
use crate::snapshot::restore::record_of_terms;

/// 2027-01-01, as a Unix time. Each step takes a minute.
const START: Duration = Duration::from_secs(1_798_761_600);
const STEP: Duration = Duration::from_secs(60);
const HOSTS: u8 = 4;
const KEYS: u8 = 4;

#[derive(Clone, Debug)]
enum Step {
    Write {
        key: u8,
        is_deletion: bool,
    },
    Compact,
    Copy(Form),
    /// The cluster's disk returns to one of its copies, which may be from just after a recovery.
    RollBack(Index),
    /// The cluster's only member is replaced by one on this host.
    Move {
        host: u8,
    },
    /// Makes a new cluster from some copies. `used` overrules the choice, as a return in time does.
    Recover {
        copies: Vec<Index>,
        used: Option<Index>,
        host: u8,
        tool: Tool,
    },
    Bootstrap {
        host: u8,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Directory,
    Snapshot,
    /// A timeline in the backup target that all clusters share.
    Timeline,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Recover,
    Separate,
    /// `snapshot restore`. The other steps may never return to its cluster.
    Restore,
}

/// Each step comes with the choice of its cluster.
fn steps() -> impl Strategy<Value = Vec<(Index, Step)>> {
    let copies = prop::collection::vec(any::<Index>(), 1..4);
    let tools = select(&[Tool::Recover, Tool::Recover, Tool::Separate, Tool::Restore]);
    let recover = (copies, any::<Option<Index>>(), 0..HOSTS, tools);

    let step = prop_oneof![
        12 => (0..KEYS, prop::bool::weighted(0.2))
            .prop_map(|(key, is_deletion)| Step::Write { key, is_deletion }),
        2 => Just(Step::Compact),
        6 => select(&[Form::Directory, Form::Snapshot, Form::Timeline]).prop_map(Step::Copy),
        1 => any::<Index>().prop_map(Step::RollBack),
        2 => (0..HOSTS).prop_map(|host| Step::Move { host }),
        4 => recover.prop_map(|(copies, used, host, tool)| Step::Recover { copies, used, host, tool }),
        1 => (0..HOSTS).prop_map(|host| Step::Bootstrap { host }),
    ];
    prop::collection::vec((any::<Index>(), step), 1..60)
}

/// A cluster of one member, or a copy of it.
#[derive(Clone, Debug)]
struct State {
    lineage: Lineage,
    member: u64,
    host: u8,
    has_moved: bool,
    records: Vec<KeyValue>,
    compacted: i64,
    revision: i64,
    /// The index of the last entry.
    index: u64,
    /// The first entry and the first request of each term.
    terms: Vec<Value>,
    term: u64,
    form: Form,
    timeline: u32,
    was_rolled_back: bool,
    /// The truth: the numbers of all writes, and the clusters that have led here, oldest first.
    writes: BTreeSet<u64>,
    ancestry: Vec<Ancestor>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ancestor {
    /// Later clusters have higher IDs.
    cluster: u64,
    tool: Tool,
    /// The host of the copy that it was made from.
    source_host: Option<u8>,
    has_taken_over: bool,
}

fn urls(host: u8) -> Vec<String> {
    vec![format!("http://h{host}:2380")]
}

impl State {
    fn bootstrap(id: u64, host: u8) -> State {
        State {
            lineage: Lineage::new(id),
            member: id,
            host,
            has_moved: false,
            records: Vec::new(),
            compacted: 0,
            revision: 1,
            index: 2,
            terms: Vec::new(),
            term: 2,
            form: Form::Directory,
            timeline: id as u32,
            was_rolled_back: false,
            writes: BTreeSet::new(),
            ancestry: vec![Ancestor {
                cluster: id,
                tool: Tool::Restore,
                source_host: None,
                has_taken_over: false,
            }],
        }
    }

    fn write(&mut self, number: u64, key: u8, is_deletion: bool) {
        let key = Bytes::from(vec![b'a' + key]);
        let last = self.records.iter().rfind(|record| record.key == key);
        let current = last.filter(|record| record.create_revision > 0).cloned();

        self.revision += 1;
        self.index += 1;
        self.writes.insert(number);

        if self.terms.last().is_none_or(|last| last["crc"].is_null()) {
            self.terms.push(json!({"term": self.term, "index": self.index, "crc": number}));
        }

        let value = number.to_string().into();
        let record = KeyValue { key, value, mod_revision: self.revision, ..KeyValue::default() };
        self.records.push(match current {
            Some(_) if is_deletion => record,
            Some(KeyValue { create_revision, version, .. }) => {
                KeyValue { create_revision, version: version + 1, ..record }
            }
            None => KeyValue { create_revision: self.revision, version: 1, ..record },
        });
    }

    fn compact(&mut self) {
        let all = self.records.clone();
        let is_last = |record: &KeyValue| {
            all.iter()
                .all(|later| later.key != record.key || later.mod_revision <= record.mod_revision)
        };

        self.records.retain(|record| record.create_revision > 0 && is_last(record));
        self.compacted = self.revision;
    }

    /// A member that starts on this copy begins a term, and its backup a timeline.
    fn after_rollback(&self, timeline: u32) -> State {
        let (term, index) = (self.term + 1, self.index + 1);
        let terms =
            [&self.terms[..], &[json!({"term": term, "index": index, "crc": null})]].concat();

        State { terms, term, index, timeline, was_rolled_back: true, ..self.clone() }
    }

    fn terms(&self) -> Terms {
        let record = json!({"after_term": 1, "until": self.index, "entries": self.terms});
        serde_json::from_value(record).unwrap()
    }

    fn data(&self) -> Data {
        let member = Member { id: self.member, peer_urls: urls(self.host), ..Member::default() };

        Data {
            cluster: self.lineage.cluster,
            member: self.member,
            has_leader: true,
            leader: self.member,
            is_used: true,
            position: Some(Position::new(self.term, self.index)),
            revision: self.revision,
            members: vec![member],
            has_removed_members: self.has_moved,
            epoch_start: self.lineage.epoch_start.clone(),
            ..Data::default()
        }
    }

    fn contents(&self) -> Contents {
        let mut epoch = self.data().epoch();
        if self.form != Form::Directory {
            let record = self.lineage.to_snapshot_record(self.member);
            let lineage = Lineage::from_snapshot_record(&record, |id| id == self.member).unwrap();
            epoch = Epoch { members: epoch.members, revision: epoch.revision, ..lineage.epoch() };
        }

        let history = History::of_records(&self.records, self.compacted, self.revision);
        Contents {
            committed_index: self.index,
            terms: vec![self.terms()],
            timeline: (self.form == Form::Timeline).then(|| ("backup".to_owned(), self.timeline)),
            ..Contents::new(epoch, history)
        }
    }

    /// Makes a cluster with the ID `id` from this copy, and lets it pass its check.
    fn recover(&self, id: u64, host: u8, tool: Tool, now: Duration) -> State {
        let first = first_revision(now, self.revision).revision;
        let kind = if tool == Tool::Recover { EpochKind::Recovery } else { EpochKind::Restore };
        let mut start = EpochStart::restored(kind, self.contents().epoch, first, now, 0);
        start.source_terms = record_of_terms(&self.terms());

        let State { records, writes, ancestry, was_rolled_back, .. } = self.clone();
        let mut new =
            State { records, writes, ancestry, was_rolled_back, ..State::bootstrap(id, host) };

        let source_host = Some(self.host);
        new.ancestry.push(Ancestor { cluster: id, tool, source_host, has_taken_over: false });

        if tool != Tool::Separate {
            start.take_over_at(&urls(host));

            let on_old_host = |ancestor: &Ancestor| ancestor.source_host == Some(host);
            let replacing = new.ancestry.iter_mut().skip_while(|ancestor| !on_old_host(ancestor));
            replacing.for_each(|ancestor| ancestor.has_taken_over = true);
        }

        new.lineage = Lineage { epoch_start: Some(start), ..Lineage::new(id) };
        new.revision = first;
        new.compact();
        new
    }

    /// The clusters that have led here, but not to `other`. `None` if they have none in common.
    fn ancestors_beyond(&self, other: &State) -> Option<&[Ancestor]> {
        let pairs = self.ancestry.iter().zip(&other.ancestry);
        let common = pairs.take_while(|(own, theirs)| own.cluster == theirs.cluster).count();

        (common > 0).then(|| &self.ancestry[common..])
    }

    /// A compaction may hide that a stranger has had writes, if none of its keys is left.
    fn contains(&self, other: &State) -> bool {
        let is_empty_stranger = self.ancestors_beyond(other).is_none() && other.records.is_empty();

        is_empty_stranger || self.writes.is_superset(&other.writes)
    }
}

/// Checks the choice among these copies and the stated loss. Returns the recommended copy.
fn check_choice<'a>(copies: &[&'a State]) -> Option<&'a State> {
    let mut contents: Vec<Contents> = copies.iter().map(|copy| copy.contents()).collect();
    let mut all: Vec<&mut Contents> = contents.iter_mut().collect();
    share_records(&mut all);
    mark_diverged(&mut all);

    let chosen = recommend(&contents.iter().collect::<Vec<_>>()).ok().map(|at| copies[at]);
    let has_all = |copy: &&State| copies.iter().all(|other| copy.contains(other));
    assert!(chosen.as_ref().is_none_or(has_all), "the chosen copy lacks a write");

    // After a rollback, the counts are only bounds.
    if copies.iter().any(|copy| copy.was_rolled_back) {
        return chosen;
    }

    if copies.iter().all(|copy| copy.ancestors_beyond(copies[0]).is_some()) {
        assert_eq!(chosen.is_some(), copies.iter().any(has_all), "whether a copy is chosen");
    }

    for (own, own_contents) in copies.iter().zip(&contents) {
        for (other, other_contents) in copies.iter().zip(&contents) {
            let stated = own_contents.surplus_over(other_contents);
            let lost = own.writes.difference(&other.writes).count();

            if own.ancestors_beyond(other).is_some() {
                assert_eq!((stated.writes, stated.precision), (lost as i64, Precision::Exact));
            }
        }
    }

    chosen
}

/// Checks what a member of `own` does when it finds `other` on a host that its list names.
fn check_meeting(own: &State, other: &State, is_registered: bool) {
    let mut data = own.data();
    if is_registered {
        data.members.push(Member {
            id: u64::MAX,
            peer_urls: urls(other.host),
            ..Member::default()
        });
    }

    let server = Server::new("own", &urls(own.host), Directory::Data(data));
    let peer = Server::new("other", &urls(other.host), Directory::Data(other.data()));
    let situation = Situation::new(Mode::Join, server, vec![peer]);

    let has_taken_over = |beyond: &[Ancestor]| beyond.iter().all(|later| later.has_taken_over);
    let has_served_the_data = other.ancestors_beyond(own).is_some_and(has_taken_over);
    let is_later = other.lineage.cluster > own.lineage.cluster;

    let is_recovery = other.ancestry.last().unwrap().tool == Tool::Recover;
    let is_rival = !own.has_moved && is_recovery && other.ancestors_beyond(own).is_some();
    let is_made_from_own = own.ancestors_beyond(other).is_some_and(<[Ancestor]>::is_empty);
    let is_in_place = is_registered || (is_rival && is_made_from_own);

    let stops = matches!(decide(&situation), Verdict::Stop(_));
    assert_eq!(stops, is_in_place && has_served_the_data && is_later, "whether the member stops");

    let reports = !find_other_clusters(&situation).is_empty();
    let has_returned = has_served_the_data && !is_later;
    assert_eq!(reports, is_registered || is_rival || has_returned, "whether it reports");
}

fn run(steps: &[(Index, Step)]) {
    let mut clusters = vec![State::bootstrap(1, 0)];
    let mut copies: Vec<State> = Vec::new();

    for ((cluster, step), number) in steps.iter().zip(2_u32..) {
        let id = u64::from(number);
        let cluster = cluster.get_mut(&mut clusters);

        match step {
            Step::Write { key, is_deletion } => cluster.write(id, *key, *is_deletion),
            Step::Compact => cluster.compact(),
            Step::Copy(form) => copies.push(State { form: *form, ..cluster.clone() }),
            Step::RollBack(copy) => {
                let is_own = |copy: &&State| copy.member == cluster.member;
                let own: Vec<&State> = copies.iter().filter(is_own).collect();

                if !own.is_empty() {
                    *cluster = copy.get(&own).after_rollback(number);
                }
            }
            Step::Move { host } => {
                *cluster = State { member: id, host: *host, has_moved: true, ..cluster.clone() };
            }
            Step::Recover { .. } if copies.is_empty() => {}
            Step::Recover { copies: named, used, host, tool } => {
                let named: Vec<&State> = named.iter().map(|index| index.get(&copies)).collect();
                let recommended = check_choice(&named);

                let used = used.map(|index| *index.get(&named)).or(recommended);
                let now = START + STEP * number;
                clusters.extend(used.map(|copy| copy.recover(id, *host, *tool, now)));
            }
            Step::Bootstrap { host } => clusters.push(State::bootstrap(id, *host)),
        }
    }

    for own in &clusters {
        for other in clusters.iter().filter(|other| other.host != own.host) {
            check_meeting(own, other, true);
            check_meeting(own, other, false);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn choice_loss_stops_and_reports_follow_the_true_history(steps in steps()) {
        run(&steps);
    }
}
