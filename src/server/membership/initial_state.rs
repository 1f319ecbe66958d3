//! The state with which a log begins: nothing after a bootstrap, and a snapshot after a restore.
//!
//! Raft compares entries only by index and term, and a restore with the same members and token
//! yields the same IDs and first entries as a bootstrap. So initial members compare a hash of that
//! state before they accept each other's messages. The hash is sent in a header of `/members`.

use http::{HeaderMap, HeaderName};
pub(crate) use norn_membership::EMPTY_INITIAL_STATE as EMPTY;
use norn_node::Node;
use norn_raft::{Index, Term};

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-norn-initial-state");

/// The term of the entries that a bootstrap or a restore writes.
const INITIAL_TERM: Term = Term(1);

/// The initial state of a node that has just been opened, if its files still show it.
pub(crate) fn find(node: &Node) -> Option<u64> {
    // Once a leader has written to the log, only a log that begins at index 1 is known to have
    // begun with an empty store.
    if node.log_origin().is_none() {
        return (node.raft().first_index() == Index(1)).then_some(EMPTY);
    }

    let revision = node.store().current();
    // Both revisions start at 1.
    if revision <= 1 && node.auth_revision() <= 1 {
        return Some(EMPTY);
    }

    // A sole member sends a snapshot to every member that joins, so it need not read all its keys
    // for a hash.
    if node.members().len() < 2 {
        return None;
    }

    // Hash the two revisions besides the keys. The store's reflects `--bump-revision`, and the auth
    // revision stands for the users and roles.
    let revisions = revision.cast_unsigned() ^ node.auth_revision().rotate_left(24);
    // Revision 0 means the current one. The result must differ from `EMPTY`.
    let keys = node.hash(0).ok()?.hash;

    Some((revisions.rotate_left(32) ^ u64::from(keys)).max(EMPTY + 1))
}

/// Whether a peer's log could be continued from the beginning of this member's log. Once that
/// beginning is compacted, the peer gets a snapshot, which replaces whatever state it has.
pub(crate) fn is_relevant(node: &Node) -> bool {
    let raft = node.raft();
    let has_beginning = raft.term_at(raft.first_index().prev()) <= Some(INITIAL_TERM);

    has_beginning && raft.last_index() > Index::ZERO
}

/// The initial state that a peer has sent. etcd sends none.
pub(crate) fn from_headers(headers: &HeaderMap) -> Option<u64> {
    u64::from_str_radix(headers.get(HEADER)?.to_str().ok()?, 16).ok()
}
