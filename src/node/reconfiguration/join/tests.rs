//! The leader's decision, as a table.

use super::JoinRefusal::*;
use super::JoinStep::*;
use super::*;
use crate::generate_member_id;

/// The commit index when a request arrives.
const COMMIT: u64 = 10_000_000;

fn id(name: char) -> u64 {
    match name {
        // Added by hand.
        'm' => 77,
        name => generate_member_id(u64::from(name) << 32),
    }
}

/// Each word of `members` is a name and the letter of its host, followed by flags: `L` for a
/// learner, `-` if disconnected, `<` if it lacks one entry, `!` if removed, `=` if it runs
/// etcd.
fn decide(members: &str, request: &str, change: fn(&mut Leader)) -> Result<JoinStep, JoinRefusal> {
    decide_as(true, members, request, change)
}

fn decide_as(
    may_use_new_url: bool,
    members: &str,
    request: &str,
    change: fn(&mut Leader),
) -> Result<JoinStep, JoinRefusal> {
    let member = |word: &str| Member {
        id: id(word.chars().next().unwrap()),
        peer_urls: vec![format!("http://{}:2380", &word[1..2])],
        is_learner: word.contains('L'),
        // Equal names must not matter.
        name: "n".to_owned(),
        ..Member::default()
    };

    let (removed, words): (Vec<_>, Vec<_>) =
        members.split(' ').partition(|word| word.contains('!'));
    let removed = removed.into_iter().map(|word| member(word).id).collect();
    let connected = words.iter().filter(|word| !word.contains('-'));
    let runs_etcd = words.iter().filter(|word| word.contains('='));
    let matched = |word: &str| if word.contains('<') { COMMIT - 1 } else { COMMIT };

    let mut leader = Leader {
        members: &Members::new(words.iter().map(|word| member(word)), removed),
        can_change: true,
        is_downgrading: false,
        learners_max: 1,
        vacated_urls: Vec::new(),
        may_run_etcd: runs_etcd.map(|word| member(word).id).collect(),
        connected: connected.map(|word| (member(word).id, matched(word))).collect(),
    };
    change(&mut leader);

    let Member { id, peer_urls, .. } = member(request);
    leader.decide(&JoinRequest { may_use_new_url, ..JoinRequest::new(id, peer_urls, COMMIT) })
}

#[test]
fn step_follows_from_the_members() {
    for (members, request, expected) in [
        // Growth.
        ("aA", "xX", Ok(AddLearner)),
        ("aA bB cC-", "xX", Ok(AddLearner)),
        ("aA xXL", "xX", Ok(Promote)),
        ("aA xXL<", "xX", Err(Lagging)),
        ("aA xXL-", "xX", Err(Lagging)),
        ("aA xX", "xX", Err(AlreadyVotes)),
        ("aA xX!", "xX", Err(Removed)),
        // Replacement.
        ("aA bB cC-", "xC", Ok(Remove { id: id('c') })),
        ("aA bB cC", "xC", Err(UrlInUse { id: id('c') })),
        ("aA bB cC", "xA", Err(UrlInUse { id: id('a') })),
        ("aA bB cC!", "xC", Ok(AddLearner)),
        ("aA bB cCL-", "xC", Ok(Remove { id: id('c') })),
        ("aA bB mC-", "xC", Ok(Remove { id: id('m') })),
        // Learners that were added by hand.
        ("aA mML", "mM", Err(ManualLearner { id: id('m') })),
        ("aA mML-", "xM", Err(ManualLearner { id: id('m') })),
        // Limits.
        ("aA yYL", "xX", Err(TooManyLearners)),
        ("aA bB cC- yYL", "xC", Err(TooManyLearners)),
        ("aA yYL xXL", "xX", Ok(Promote)),
        ("aA bB cC- mML", "xC", Ok(Remove { id: id('c') })),
        ("aA bB cC-= mML", "xC", Ok(Remove { id: id('c') })),
        ("aA bB mML", "xC", Ok(AddLearner)),
        ("aA bB yYL-", "xC", Ok(AddLearner)),
        ("aA bB= cC- mML", "xC", Err(TooManyLearners)),
        ("aA bB cC- mML=", "xC", Err(TooManyLearners)),
        ("aA bB cC dD eE fF", "xX", Ok(AddLearner)),
        ("aA bB cC dD eE fF gG", "xX", Err(TooManyVoters)),
        ("aA bB cC dD eE fF gG xXL", "xX", Err(TooManyVoters)),
        ("aA bB cC dD eE fF gG-", "xG", Ok(Remove { id: id('g') })),
        ("aA bB cC dD eE fF gG- hH", "xG", Err(TooManyVoters)),
    ] {
        assert_eq!(decide(members, request, |_| {}), expected, "{request} joins {members}");
        assert_eq!(decide(members, request, |leader| leader.can_change = false), Err(Busy));
        assert_eq!(
            decide(members, request, |leader| leader.is_downgrading = true),
            Err(Downgrading)
        );
    }
}

#[test]
fn only_a_new_url_needs_a_credential() {
    let without_credential =
        |members, request, change: fn(&mut Leader)| decide_as(false, members, request, change);
    let vacate = |leader: &mut Leader| leader.vacated_urls.push("http://C:2380".to_owned());

    assert_eq!(without_credential("aA bB cC!", "xC", |_| {}), Err(NoCredential));
    assert_eq!(without_credential("aA bB cC!", "xX", vacate), Err(NoCredential));

    assert_eq!(without_credential("aA bB cC-", "xC", |_| {}), Ok(Remove { id: id('c') }));
    assert_eq!(without_credential("aA bB cC!", "xC", vacate), Ok(AddLearner));
    assert_eq!(without_credential("aA bB xCL", "xC", |_| {}), Ok(Promote));
}

#[test]
fn earlier_versions_read_the_context_of_a_replacement() {
    let predecessor = Member { id: 1, peer_urls: vec!["http://a:1".into()], ..Member::default() };
    let json = go_json(&Replacement { predecessor, successor: u64::MAX });

    assert_eq!(ChangeContext::read(json.as_bytes()).unwrap().member.id, 1);
    assert_eq!(serde_json::from_str::<Replacement>(&json).unwrap().successor, u64::MAX);
}
