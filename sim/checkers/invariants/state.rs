//! A member's whole state, including derived data, equals the model's state at its applied index.

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_harness::difference::{Rows, differing_rows};
use norn_harness::failure::{CheckResult, Failure};
use norn_node::{Member, Node};

use crate::checkers::model::Model;
use crate::checkers::model::state::ModelState;

/// The rows that a new cluster takes over from the one whose data it has.
const DATA_ROWS: [&str; 6] = ["key ", "lease", "stored lease", "authentication", "user ", "role "];

/// Entries that a failure lists as its possible causes.
const SUSPECTS_MAX: usize = 5;

/// What a member has done since its state last matched the model.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    Start,
    Snapshot,
    /// The member has applied the entries after this index.
    EntriesAfter(u64),
}

/// Like [`check`], but a failure also names `step`, which has led to the wrong state.
pub(crate) fn check_after(step: Step, host: usize, node: &Node, model: &Model) -> CheckResult {
    let Err(mut failure) = check(host, node, model) else { return Ok(()) };

    failure.detail += &match step {
        Step::Start => "\nThe member has just started.".to_owned(),
        Step::Snapshot => "\nThe member has just installed a snapshot.".to_owned(),
        Step::EntriesAfter(index) => describe_suspects(&failure, model, index, node.applied()),
    };
    Err(failure)
}

/// Lists the entries since the last match. Those that name the differing row's subject come first.
fn describe_suspects(failure: &Failure, model: &Model, matched_at: u64, applied: u64) -> String {
    let row = failure.detail.lines().next().unwrap_or_default();
    // The line reads `n1 at entry 7, user alice`. The subject is the last word of the row's name.
    let subject = row.split(", ").nth(1).and_then(|name| name.rsplit(' ').next()).unwrap_or(row);

    let entries = model.requests.range(matched_at + 1..).take_while(|(at, _)| **at <= applied);
    let mut suspects: Vec<String> =
        entries.map(|(at, logged)| format!("\n  entry {at}: {:?}", logged.request)).collect();
    suspects.reverse();
    suspects.sort_by_key(|suspect| !suspect.contains(subject));
    suspects.truncate(SUSPECTS_MAX);

    format!("\nThe state matched at entry {matched_at}. Likely causes:{}", suspects.concat())
}

/// Checks a member's count of log bytes, and that its index and its disk have equally many
/// revisions, except during a compaction. Then compares the member's state with the model's. Only
/// that comparison is skipped if the member has applied more than the model.
pub(crate) fn check(host: usize, node: &Node, model: &Model) -> CheckResult {
    check_log_bytes(host, node)?;

    let (known, kept) = node.revision_counts();
    if known != kept && !node.store().is_compacting() {
        let detail = format!("n{}: {known} revisions in the index, {kept} on the disk", host + 1);
        return Err(Failure::new("The disk holds exactly the revisions in the index.", detail));
    }

    compare(host, node, model, node.applied(), |_| true)
}

/// Checks the member of a rebuilt or restored cluster, which has the data as of an entry of the old
/// one. A restore may have compacted its keys.
pub(crate) fn check_data(host: usize, node: &Node, model: &Model, index: u64) -> CheckResult {
    let has_history = model
        .at_index
        .get(&index)
        .is_some_and(|(_, compacted)| *compacted == node.store().compacted());
    // Skip the first kind of row, the keys' histories, unless both sides are compacted at the same
    // revision.
    let kinds = &DATA_ROWS[usize::from(!has_history)..];
    compare(host, node, model, index, |name| kinds.iter().any(|kind| name.starts_with(kind)))
}

/// Compares the member's rows that `is_compared` selects with the model's rows after entry `index`.
/// Passes if the model has not reached that entry.
fn compare(
    host: usize,
    node: &Node,
    model: &Model,
    index: u64,
    is_compared: impl Fn(&str) -> bool,
) -> CheckResult {
    if !model.at_index.contains_key(&index) {
        return Ok(());
    }

    let mut actual = node.state_rows();
    let mut expected = expected_rows(&model.state(index), node.config().lease_ttl_min());
    for rows in [&mut actual, &mut expected] {
        rows.retain(|name, _| is_compared(name));
    }

    let difference = differing_rows([("actual", &actual), ("expected", &expected)]);
    let Some(difference) = difference else { return Ok(()) };

    let detail = format!("n{} at entry {index}, {difference}", host + 1);
    Err(Failure::new("A member's state matches the committed log.", detail))
}

/// The rows that [`Node::state_rows`] must return in this state of the model. A row that only the
/// node has is a difference too.
fn expected_rows(state: &ModelState<'_>, ttl_min: i64) -> Rows {
    let ModelState { model, index, revision, compacted, tables } = state;
    let mut rows = Rows::new();
    let mut add = |name: String, value: String| drop(rows.insert(name, value));

    add("applied".into(), format!("{index} in term {}", tables.term));
    add("cluster version".into(), format!("{:?}", tables.version));
    add("storage version".into(), format!("{:?}", tables.storage_version));
    add("downgrade".into(), format!("{:?}", tables.downgrade));
    add("revision".into(), format!("{revision}, compacted {compacted}"));

    let live = model.at(*revision);
    let earlier = model.at((revision - 1).max(*compacted));
    add("live keys".into(), format!("{0} = {0}, before {1}", live.len(), earlier.len()));
    for states in model.histories("") {
        let kept = states.range(..=compacted).next_back().filter(|(_, kv)| kv.version > 0);
        let later = states.range(compacted + 1..).take_while(|(at, _)| *at <= revision);
        let changes: Vec<_> = kept.into_iter().chain(later).map(|(_, kv)| kv).collect();
        if let Some(first) = changes.first() {
            let changes: Vec<_> = changes
                .iter()
                .map(|kv| (kv.mod_revision, kv.create_revision, kv.version))
                .collect();
            add(format!("key {}", first.key.escape_ascii()), format!("{changes:?}"));
        }
    }

    for (id, lease) in state.leases() {
        let keys: BTreeSet<_> = live.iter().filter(|kv| kv.lease == id).map(|kv| &kv.key).collect();
        let bytes: usize = keys.iter().map(|key| key.len()).sum();
        add(format!("stored lease {id}"), format!("{id}: {} of {} s", lease.remaining, lease.ttl));
        add(format!("lease {id}"), format!("{} of {} s", lease.remaining, lease.ttl.max(ttl_min)));
        add(format!("lease {id}, keys"), format!("{keys:?}, {bytes} bytes"));
        for key in keys {
            add(format!("lease of {key:?}"), id.to_string());
        }
    }

    for (kind, id) in &tables.alarms {
        add(format!("alarm {kind} of {id:x}"), String::new());
    }

    for id in &tables.removed {
        add(format!("removed member {id:x}"), String::new());
    }
    for listed in tables.members.values().cloned() {
        let member = Member {
            id: listed.id,
            peer_urls: listed.peer_ur_ls,
            is_learner: listed.is_learner,
            name: listed.name,
            client_urls: listed.client_ur_ls,
        };
        add(format!("member {:x}", member.id), format!("{member:?}"));
    }

    let auth = &tables.auth;
    let bytes = |name: &String| Bytes::from(name.clone());
    add("authentication".into(), format!("{} at revision {}", auth.is_enabled, auth.revision));
    for (name, roles) in &auth.users {
        let password = tables.passwords.get(name);
        let roles: Vec<_> = roles.iter().collect();
        add(format!("user {name}"), format!("{:?}, {password:?}, {roles:?}", bytes(name)));
    }
    for (name, permissions) in &auth.roles {
        add(format!("role {name}"), format!("{:?}, {permissions:?}", bytes(name)));
    }
    rows
}

/// Checks the log's running sum of payload bytes, on which the limits on memory rely, against all
/// of its entries. They are read without a limit on bytes.
fn check_log_bytes(host: usize, node: &Node) -> CheckResult {
    let log = node.raft().storage();
    let entries =
        log.entries(log.first_index(), log.last_index().next(), u64::MAX).unwrap_or_default();
    let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();
    let counted = log.payload_bytes(log.first_index().prev(), log.last_index());
    if counted == bytes {
        return Ok(());
    }

    let detail = format!("n{} counts {counted} bytes in a log of {bytes}", host + 1);
    Err(Failure::new("A member's state matches the committed log.", detail))
}
