//! A member's in-memory leases, alarms, users and roles match the model.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::Bytes;
use norn_node::Node;
use norn_proto::authpb::Permission;

use crate::checkers::model::Model;
use crate::event_log::history::{CheckResult, Failure};

const ROOT: &str = "root";

/// Checks a member, if it has applied exactly as much as the model.
pub fn check<R: norn_node::Reader>(host: usize, node: &Node<R>, model: &Model) -> CheckResult {
    check_log_bytes(host, node)?;
    if node.applied() != model.applied {
        return Ok(());
    }
    let (known, kept) = node.revision_counts();
    if known != kept && !node.store().is_compacting() {
        let detail = format!("n{}: {known} revisions in the index, {kept} on the disk", host + 1);
        return Err(Failure::new("The disk holds exactly the revisions in the index.", detail));
    }
    let own_leases: BTreeMap<i64, BTreeSet<Bytes>> = { node.lessor().ids().into_iter() }
        .map(|id| (id, node.lessor().keys_of(id).into_iter().flatten().cloned().collect()))
        .collect();
    check_equal(host, "leases", &own_leases, &model.leases)?;
    let own_alarms: BTreeSet<(i32, u64)> = node.alarms().map(|(id, kind)| (kind, id)).collect();
    check_equal(host, "alarms", &own_alarms, &model.alarms)?;
    let users = &model.users;
    check_equal(host, "authentication", &node.is_auth_enabled(), &users.is_enabled)?;
    check_equal(host, "the count of changes to users", &node.auth_revision(), &users.revision)?;
    let own_users: BTreeMap<String, BTreeSet<String>> = { node.users() }
        .map(|(name, roles)| (name.to_owned(), roles.iter().cloned().collect()))
        .collect();
    check_equal(host, "users", &own_users, &users.users)?;
    // Permissions of the role root are left out: it may do everything anyway.
    let own_roles: BTreeMap<&str, Vec<Permission>> = node
        .roles()
        .filter(|(name, _)| *name != ROOT)
        .map(|(name, all)| (name, sorted(all)))
        .collect();
    let roles: BTreeMap<&str, Vec<Permission>> = { users.roles.iter() }
        .filter(|(name, _)| *name != ROOT)
        .map(|(name, all)| (name.as_str(), sorted(all.clone())))
        .collect();
    check_equal(host, "roles", &own_roles, &roles)
}

/// The limits on memory rely on a running sum of the entries' sizes.
fn check_log_bytes<R: norn_node::Reader>(host: usize, node: &Node<R>) -> CheckResult {
    let log = node.raft().storage();
    let entries =
        log.entries(log.first_index(), log.last_index().next(), u64::MAX).unwrap_or_default();
    let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();
    check_equal(
        host,
        "the bytes of the log",
        &log.payload_bytes(log.first_index().prev(), log.last_index()),
        &bytes,
    )
}

/// Sorts permissions by key and range. Members and the model keep them in different orders.
pub fn sorted(mut permissions: Vec<Permission>) -> Vec<Permission> {
    permissions.sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
    permissions
}

fn check_equal<T: PartialEq + Debug>(host: usize, what: &str, own: &T, wanted: &T) -> CheckResult {
    if own == wanted {
        return Ok(());
    }
    let detail = format!("n{}, {what}: {own:?}\nexpected from the log: {wanted:?}", host + 1);
    Err(Failure::new("A member's state matches the committed log.", detail))
}
