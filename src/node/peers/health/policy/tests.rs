use super::Reason::{AppendsLost, DiskFull, DiskSlow, DiskStalled};
use super::*;

/// The leader has ID 1, and the voters follow. Each is a letter: healthy, slow, out of space (`f`),
/// full but writing (`w`), repairing, stalled (`x`), silent (`?`), disconnected (`-`), lagging
/// (`l`), starved (`v`), etcd (`e`), with slow writes (`d`), asked for its vote (`q`), or nearly
/// out of space (`n`).
fn voters(letters: &str) -> Vec<Voter> {
    let voter = |(letter, id)| Voter {
        id: NodeId(id),
        is_connected: letter != '-',
        condition: match letter {
            'h' | 'n' | 'l' | 'v' | 'e' | 'd' | 'q' => Some(Condition::Healthy),
            's' => Some(Condition::Slow),
            'f' | 'w' => Some(Condition::Full),
            'r' => Some(Condition::Repairing),
            'x' => Some(Condition::Stalled),
            _ => None,
        },
        reports: letter != 'e',
        is_out_of_space: letter == 'f',
        is_low_on_space: letter == 'n',
        has_slow_writes: letter == 'd',
        is_solicited: letter == 'q',
        matched: Index(if letter == 'l' { 5 } else { 9 }),
        is_caught_up: !matches!(letter, 'l' | 'v'),
        is_starved: letter == 'v',
    };
    letters.chars().zip(2..).map(voter).collect()
}

fn leader(fault: Option<Reason>) -> Leader {
    let is_out_of_space = fault == Some(DiskFull);
    let is_blocked = fault == Some(DiskStalled);
    Leader {
        id: NodeId(1),
        fault,
        is_out_of_space,
        is_low_on_space: false,
        is_blocked,
        has_timed_out: false,
        is_on_probation: false,
    }
}

#[test]
fn leader_resigns_only_for_a_better_member_that_can_be_elected() {
    for (fault, others, expected) in [
        (None, "hh", None),
        (None, "xx", None),
        (None, "hv", None),
        (None, "v-", None),
        (None, "vv", Some((AppendsLost, 2))),
        (None, "hvvv", Some((AppendsLost, 2))),
        (None, "hhvv", None),
        (None, "vv--", None),
        (Some(DiskSlow), "sh", Some((DiskSlow, 3))),
        (Some(DiskSlow), "ss", None),
        (Some(DiskSlow), "fr", None),
        (Some(DiskFull), "", None),
        (Some(DiskFull), "fh", Some((DiskFull, 3))),
        (Some(DiskFull), "s-", Some((DiskFull, 2))),
        (Some(DiskFull), "ff", None),
        (Some(DiskFull), "l?", None),
        (Some(DiskFull), "fshs", Some((DiskFull, 4))),
        (Some(DiskStalled), "fs", Some((DiskStalled, 3))),
        (Some(DiskStalled), "ff", Some((DiskStalled, 2))),
        (Some(DiskStalled), "", None),
        (Some(DiskStalled), "h", None),
        (Some(DiskStalled), "h-", None),
        (Some(DiskStalled), "q-", Some((DiskStalled, 2))),
        (Some(DiskStalled), "dd", None),
        (Some(DiskStalled), "qd", None),
        (Some(DiskStalled), "lh", Some((DiskStalled, 3))),
        (Some(DiskStalled), "?l", None),
        (Some(DiskStalled), "hx", None),
        (Some(DiskStalled), "hxx-", None),
        (Some(DiskStalled), "rr", Some((DiskStalled, 2))),
    ] {
        let decided = resignation(&leader(fault), &voters(others));
        assert_eq!(decided.map(|(fault, id)| (fault, id.0)), expected, "{fault:?}, {others}");
    }
}

#[test]
fn leader_whose_wal_is_full_resigns_unless_the_others_are_out_of_space_too() {
    let leader = Leader { is_blocked: true, has_timed_out: true, ..leader(Some(DiskFull)) };
    for (others, expected) in [("l?", Some(2)), ("ww", Some(2)), ("hf", None), ("h", None)] {
        assert_eq!(resignation(&leader, &voters(others)).map(|(_, id)| id.0), expected, "{others}");
    }
}

#[test]
fn stalled_leader_risks_an_election_only_if_it_is_of_no_use() {
    let timed_out = Leader { has_timed_out: true, ..leader(Some(DiskStalled)) };
    for (others, expected) in [("dd", true), ("h-", true), ("hx", false)] {
        assert_eq!(resignation(&leader(Some(DiskStalled)), &voters(others)), None, "{others}");
        assert_eq!(resignation(&timed_out, &voters(others)).is_some(), expected, "{others}");
    }
}

#[test]
fn leader_on_probation_resigns_only_for_a_member_that_has_caught_up() {
    let leader = Leader { is_on_probation: true, ..leader(None) };
    assert_eq!(resignation(&leader, &voters("vv")), None);
    assert_eq!(resignation(&leader, &voters("vhvv")), Some((AppendsLost, NodeId(3))));
}

#[test]
fn no_space_is_raised_only_if_every_quorum_has_a_full_disk() {
    for (is_full, others, expected) in [
        (false, "", None),
        (true, "", Some(1)),
        (true, "h", Some(1)),
        (false, "f", Some(2)),
        (true, "hh", None),
        (true, "h-", None),
        (true, "f-", Some(1)),
        (false, "f-", Some(2)),
        (false, "h-", None),
        (true, "x?", None),
        (false, "hf", None),
        (false, "wf", None),
        (true, "ww", None),
        (true, "hf", Some(1)),
        (false, "ff", Some(2)),
        (true, "fe", None),
        (false, "nn", None),
        (true, "hn", Some(1)),
        (false, "nf", Some(3)),
        (true, "nhhh", None),
        (true, "fh--", None),
        (false, "fh--", Some(2)),
        (true, "hhh-", None),
        (false, "hfff", Some(3)),
    ] {
        let decided = no_space(&leader(is_full.then_some(DiskFull)), &voters(others));
        assert_eq!(decided.map(|id| id.0), expected, "{is_full}, {others}");
    }
}

#[test]
fn no_space_ends_only_if_a_quorum_is_known_to_have_space() {
    for (is_out, others, expected) in [
        (false, "", true),
        (true, "", false),
        (false, "hf", true),
        (false, "wf", true),
        (false, "h-", true),
        (false, "f-", false),
        (false, "ff", false),
        (true, "hf", false),
        (false, "nn", true),
        (false, "nf", false),
    ] {
        let leader = leader(is_out.then_some(DiskFull));
        assert_eq!(quorum_has_space(&leader, &voters(others)), expected, "{is_out}, {others}");
    }
}

#[test]
fn stopping_leader_picks_the_best_connected_member() {
    for (others, expected) in [
        ("hh", Some(2)),
        ("fh", Some(3)),
        ("lh", Some(3)),
        ("f-", Some(2)),
        ("?f", Some(3)),
        ("-?", Some(3)),
        ("x-", None),
    ] {
        let decided = successor_at_shutdown(NodeId(1), &voters(others));
        assert_eq!(decided.map(|id| id.0), expected, "{others}");
    }
}

#[test]
fn clients_are_rejected_at_once_if_full_and_after_three_timeouts_if_stalled() {
    let served =
        |lacks_space| [0, 1, 2, 29, 30].map(|ticks| serves_clients(lacks_space, ticks, 10));
    assert_eq!(served(true), [true, true, false, false, false]);
    assert_eq!(served(false), [true, true, true, true, false]);
}
