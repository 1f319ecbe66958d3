//! The bootstrap check of etcd's states, as a table.

use super::{member, urls};
use crate::*;

const OURS: u64 = 0x100;
const OTHER: u64 = 0x200;

/// The member `a` with the ID 1, before it has a log.
const EMPTY: FirstStart = FirstStart {
    cluster: OURS,
    member: 1,
    has_log: false,
    is_restored: false,
    initial_state: None,
};
const BOOTSTRAPPED: FirstStart =
    FirstStart { has_log: true, initial_state: Some(EMPTY_INITIAL_STATE), ..EMPTY };
const RESTORED: FirstStart =
    FirstStart { is_restored: true, initial_state: Some(7), ..BOOTSTRAPPED };

/// The peer `b`, which knows the members `a` and `b` by these IDs, and whether they have run.
fn peer(cluster: u64, members: [(u64, bool); 2], initial_state: Option<u64>) -> Server {
    let named = ["a", "b"].into_iter().zip(members);
    let members = named.map(|(name, (id, has_run))| Member { has_run, ..member(name, id) });
    let data = Data { cluster, members: members.collect(), initial_state, ..Data::default() };

    Server::new("b", &urls("b"), Directory::Data(data))
}

#[test]
fn peer_confirms_refuses_or_proves_nothing() {
    use Conflict::{HasRun, OtherCluster, OtherInitialState, WasAdded};
    use Verdict::{Refuse, Serve, Wait};

    let unused = [(1, false), (2, false)];
    let late = [(1, false), (2, true)];
    let used = [(1, true), (2, true)];
    let added = [(9, false), (2, true)];
    let strangers = [(8, true), (9, true)];
    let with_other_token = Server { has_other_token: true, ..peer(OTHER, strangers, None) };
    let silent = Server::new("b", &urls("b"), Directory::Unknown { cause: String::new() });

    for (own, peer, expected) in [
        (EMPTY, silent, Wait),
        (BOOTSTRAPPED, peer(OURS, unused, Some(EMPTY_INITIAL_STATE)), Serve),
        (BOOTSTRAPPED, peer(OURS, late, None), Serve),
        (BOOTSTRAPPED, peer(OURS, used, None), Refuse(HasRun)),
        (RESTORED, peer(OURS, used, None), Refuse(HasRun)),
        (EMPTY, peer(OTHER, used, None), Refuse(HasRun)),
        (BOOTSTRAPPED, peer(OTHER, used, None), Wait),
        (EMPTY, peer(OTHER, added, None), Refuse(WasAdded)),
        (RESTORED, peer(OTHER, added, None), Wait),
        (EMPTY, peer(OTHER, [(9, false), (2, false)], None), Wait),
        (EMPTY, peer(OTHER, strangers, None), Refuse(OtherCluster)),
        (EMPTY, with_other_token, Wait),
        (RESTORED, peer(OTHER, strangers, None), Wait),
        (BOOTSTRAPPED, peer(OURS, unused, Some(7)), Refuse(OtherInitialState)),
        (RESTORED, peer(OURS, unused, Some(7)), Serve),
        (RESTORED, peer(OURS, unused, Some(8)), Wait),
        (RESTORED, peer(OURS, late, Some(8)), Refuse(OtherInitialState)),
    ] {
        let server = Server::new("a", &urls("a"), Directory::Empty { member: 1 });
        let mut situation = Situation::new(Mode::Manual, server, vec![peer]);
        situation.first_start = Some(own);

        assert_eq!(decide(&situation), expected, "{situation:?}");
    }
}
