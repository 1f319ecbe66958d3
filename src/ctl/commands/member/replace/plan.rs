//! Decides what `member replace` does, from the member list and from which members are running.
//!
//! An ID identifies one member permanently, but a name also matches the replacement. So a member is
//! removed by name only if it is a voter that accepts no connection and is connected to no peer.
//!
//! The member list does not tell the learner of an interrupted run from one that is meant to stay a
//! learner. So an existing learner is promoted only if `--peer-urls` names it.

use std::collections::BTreeMap;
use std::fmt;

use norn_client::Member;
use norn_membership::{Remedy, shell_word};

/// Fewest hexadecimal digits of an argument that counts as the ID of a removed member rather than a
/// name such as `c`. IDs are 64-bit hashes, of which one in a million is shorter.
const ID_DIGITS_MIN: usize = 12;

/// The command line.
#[derive(Clone, Debug)]
pub(super) struct ReplaceArgs {
    /// ID or name.
    pub target: String,
    pub name: Option<String>,
    /// Empty: those of the old member.
    pub peer_urls: Vec<String>,
    pub learners_max: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    Down,
    /// It does not respond to requests, but accepts connections or is connected to a peer.
    Connected,
    Running,
    /// It responds, and reports the cluster's CORRUPT alarm.
    CorruptAlarm,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// This running voter may be the result of an earlier run.
    Nothing(Member),
    Replace(Replacement),
}

/// A removal, if one is still due, and the learner to add or to continue with.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Replacement {
    pub remove: Option<Member>,
    /// `None`: the old member's name is unknown, and any name is accepted.
    pub name: Option<String>,
    pub peer_urls: Vec<String>,
    /// Whether it is added as a voter, because standbys take all the places for learners.
    pub is_voter: bool,
}

impl Replacement {
    fn new(remove: Option<Member>, name: Option<String>, peer_urls: Vec<String>) -> Replacement {
        Replacement { remove, name, peer_urls, is_voter: false }
    }
}

/// Why nothing is changed. Members are given by their [`label`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Ambiguous(String),
    NotFound(String),
    Learner { member: String, name: String, peer_urls: String },
    OtherVoterDown { target: String, voter: String },
    TooFewVoters(usize),
    NoQuorum { running: usize, needed: usize },
    Running(String),
    MayBeRunning(String),
    UrlTaken(String),
    NameTaken(String),
    LearnerLimit(usize),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("nothing was changed: ")?;
        match self {
            Refusal::Ambiguous(target) => {
                write!(f, "{target} matches several members; pass an ID from `nornctl member list`")
            }
            Refusal::NotFound(target) => write!(
                f,
                "{target} is not a member. If `nornctl member list` shows its replacement, you are done. If an interrupted \
                 run has removed it, pass its --name and --peer-urls, which that run has printed"
            ),
            Refusal::Learner { member, name, peer_urls } => write!(
                f,
                "member {member} is a learner. If an interrupted run has added it and it is to vote, add --name={name} \
                 --peer-urls={peer_urls}. To replace a learner, use `nornctl member remove` and `nornctl member add --learner`",
                name = shell_word(name),
                peer_urls = shell_word(peer_urls)
            ),
            Refusal::OtherVoterDown { target, voter } => write!(
                f,
                "{target} is not a member, and member {voter} does not respond. If you meant that one, pass its ID. If an \
                 interrupted run has removed {target}, add its replacement with `nornctl member add --learner`, and run this again"
            ),
            Refusal::TooFewVoters(voters) => {
                let remedy = Remedy::StartMembers.summary();
                write!(f, "a cluster of {voters} has no quorum without this member. {remedy}")
            }
            Refusal::NoQuorum { running, needed } => write!(
                f,
                "a quorum needs {needed} other voting members, and {running} responded at their client URLs or at \
                 --endpoints. {}",
                Remedy::StartMembers.summary()
            ),
            Refusal::Running(member) => {
                write!(f, "member {member} is running; stop it first if it is to be replaced")
            }
            Refusal::MayBeRunning(member) => write!(
                f,
                "member {member} does not respond, but has open ports or peer connections and may be healthy; stop it, or pass its ID \
                 if it hangs"
            ),
            Refusal::UrlTaken(member) => write!(
                f,
                "--peer-urls has a URL of member {member}; choose other URLs, or pass that member's ID to replace it"
            ),
            Refusal::NameTaken(member) => {
                write!(f, "member {member} has the name of the replacement; pass another --name")
            }
            Refusal::LearnerLimit(learners) => write!(
                f,
                "the cluster already has {learners} learner(s), so it may refuse the replacement; promote or remove \
                 one, or pass the servers' --max-learners if they allow more"
            ),
        }
    }
}

/// A member in messages: `c (8e9e05c52164694d)`, or the ID alone if it has never started.
pub(super) fn label(member: &Member) -> String {
    match member.name.as_str() {
        "" => format!("{:x}", member.id),
        name => format!("{name} ({:x})", member.id),
    }
}

pub(super) fn same_urls(one: &[String], other: &[String]) -> bool {
    one.iter().all(|url| other.contains(url)) && other.iter().all(|url| one.contains(url))
}

impl ReplaceArgs {
    fn id(&self) -> Option<u64> {
        u64::from_str_radix(&self.target, 16).ok()
    }

    /// The ID that the argument is, if it matches no member.
    pub(super) fn removed_id(&self) -> Option<u64> {
        self.id().filter(|_| self.target.len() >= ID_DIGITS_MIN)
    }

    fn find<'a>(&self, members: &'a [Member]) -> Result<Option<&'a Member>, Refusal> {
        let mut found = members
            .iter()
            .filter(|member| Some(member.id) == self.id() || member.name == self.target);
        match (found.next(), found.next()) {
            (first, None) => Ok(first),
            _ => Err(Refusal::Ambiguous(self.target.clone())),
        }
    }
}

/// Refuses to replace a voter of a cluster that has no quorum without it.
pub(super) fn check_size(request: &ReplaceArgs, members: &[Member]) -> Result<(), Refusal> {
    let voters = members.iter().filter(|member| !member.is_learner).count();
    match request.find(members)? {
        Some(member) if !member.is_learner && voters <= 2 => Err(Refusal::TooFewVoters(voters)),
        _ => Ok(()),
    }
}

pub(super) fn decide(
    request: &ReplaceArgs,
    members: &[Member],
    liveness: &BTreeMap<u64, Liveness>,
) -> Result<Plan, Refusal> {
    check_size(request, members)?;
    let cluster = ClusterView { members, liveness };
    let mut plan = match request.find(members)? {
        Some(learner) if learner.is_learner => plan_for_learner(request, learner)?,
        Some(voter) => plan_for_voter(request, voter, &cluster)?,
        None => plan_after_removal(request, &cluster)?,
    };
    if let Plan::Replace(replacement) = &mut plan {
        cluster.check(replacement, request.learners_max)?;
    }
    Ok(plan)
}

/// The plan if the argument is a learner. Only the command line that an earlier run has printed
/// continues with it.
fn plan_for_learner(request: &ReplaceArgs, learner: &Member) -> Result<Plan, Refusal> {
    if request.name.is_some() && same_urls(&request.peer_urls, &learner.peer_urls) {
        let name = request.name.clone();
        let peer_urls = learner.peer_urls.clone();
        return Ok(Plan::Replace(Replacement::new(None, name, peer_urls)));
    }
    Err(Refusal::Learner {
        member: label(learner),
        name: if learner.name.is_empty() { "NAME" } else { &learner.name }.to_owned(),
        peer_urls: learner.peer_urls.join(","),
    })
}

/// The plan if the argument is a voter.
fn plan_for_voter(
    request: &ReplaceArgs,
    member: &Member,
    cluster: &ClusterView<'_>,
) -> Result<Plan, Refusal> {
    let is_by_id = request.id() == Some(member.id);
    let has_started = !member.name.is_empty();
    let keeps_urls =
        request.peer_urls.is_empty() || same_urls(&request.peer_urls, &member.peer_urls);
    let name = request.name.clone().or_else(|| has_started.then(|| member.name.clone()));
    let peer_urls = if keeps_urls { &member.peer_urls } else { &request.peer_urls }.clone();

    match cluster.liveness(member) {
        Liveness::Running if !is_by_id && keeps_urls => Ok(Plan::Nothing(member.clone())),
        Liveness::Running | Liveness::CorruptAlarm => Err(Refusal::Running(label(member))),
        Liveness::Connected if !has_started => Err(Refusal::Running(label(member))),
        Liveness::Connected if !is_by_id => Err(Refusal::MayBeRunning(label(member))),
        Liveness::Connected | Liveness::Down => {
            Ok(Plan::Replace(Replacement::new(Some(member.clone()), name, peer_urls)))
        }
    }
}

/// The plan if the argument is not a member. It never removes one.
fn plan_after_removal(request: &ReplaceArgs, cluster: &ClusterView<'_>) -> Result<Plan, Refusal> {
    let target = request.target.clone();
    let peer_urls = request.peer_urls.clone();
    if peer_urls.is_empty() {
        return Err(Refusal::NotFound(target));
    }

    let name =
        request.name.clone().or_else(|| request.removed_id().is_none().then(|| target.clone()));
    let is_failed_voter = |member: &&Member| !member.is_learner && !cluster.is_running(member);
    match cluster.members.iter().find(|member| same_urls(&member.peer_urls, &peer_urls)) {
        // An interrupted run has added the replacement as a voter.
        Some(voter) if !voter.is_learner && voter.name.is_empty() => {
            Ok(Plan::Replace(Replacement::new(None, name, peer_urls)))
        }
        Some(voter) if !voter.is_learner => {
            let has_name = name.is_none_or(|name| name == voter.name);
            if has_name && cluster.is_running(voter) {
                Ok(Plan::Nothing(voter.clone()))
            } else {
                Err(Refusal::UrlTaken(label(voter)))
            }
        }
        learner => match (learner, cluster.members.iter().find(is_failed_voter)) {
            // The argument may be a typo for this voter, and the cluster would grow.
            (None, Some(voter)) => Err(Refusal::OtherVoterDown { target, voter: label(voter) }),
            _ => Ok(Plan::Replace(Replacement::new(None, name, peer_urls))),
        },
    }
}

struct ClusterView<'a> {
    members: &'a [Member],
    liveness: &'a BTreeMap<u64, Liveness>,
}

impl ClusterView<'_> {
    fn liveness(&self, member: &Member) -> Liveness {
        self.liveness.get(&member.id).copied().unwrap_or(Liveness::Down)
    }

    fn is_running(&self, member: &Member) -> bool {
        matches!(self.liveness(member), Liveness::Running | Liveness::CorruptAlarm)
    }

    /// Checks before the first step that the later ones can succeed, and decides whether the
    /// replacement begins as a learner.
    fn check(&self, replacement: &mut Replacement, learners_max: usize) -> Result<(), Refusal> {
        let voters = || self.members.iter().filter(|member| !member.is_learner);
        let running = voters().filter(|member| self.is_running(member)).count();
        let needed = voters().count() / 2 + 1;
        if running < needed {
            return Err(Refusal::NoQuorum { running, needed });
        }

        let is_replaced = |member: &Member| match &replacement.remove {
            Some(old) => old.id == member.id,
            None => same_urls(&member.peer_urls, &replacement.peer_urls),
        };
        let others = || self.members.iter().filter(|member| !is_replaced(member));
        let is_wanted = |url: &String| replacement.peer_urls.contains(url);
        if let Some(owner) = others().find(|member| member.peer_urls.iter().any(is_wanted)) {
            return Err(Refusal::UrlTaken(label(owner)));
        }
        let has_name = |member: &&Member| replacement.name.as_ref() == Some(&member.name);
        if let Some(owner) = others().find(has_name) {
            return Err(Refusal::NameTaken(label(owner)));
        }

        let is_added = replacement.remove.is_none() && self.members.iter().any(is_replaced);
        let learners = others().filter(|member| member.is_learner).count();
        if is_added || learners < learners_max {
            return Ok(());
        }

        // A voter counts towards the quorum before it runs, so the others must be a quorum alone.
        let voters_after = others().filter(|member| !member.is_learner).count() + 1;
        if running <= voters_after / 2 {
            return Err(Refusal::LearnerLimit(learners));
        }

        replacement.is_voter = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decides for a command line and members written as `name:state`, where the state is `up`,
    /// `down`, `hung` or `corrupt`, and `+` marks a learner. The nth member has the ID `n` followed
    /// by twelve zeros, and the peer URL `un`.
    fn plan_summary(line: &str, members: &str) -> String {
        let mut all = Vec::new();
        let mut liveness = BTreeMap::new();
        for (number, text) in (1u64..).zip(members.split(' ')) {
            let (name, state) = text.trim_start_matches('+').split_once(':').unwrap();
            let id = number << 48;
            let peer_urls = vec![format!("u{number}")];
            let is_learner = text.starts_with('+');
            all.push(Member { id, name: name.into(), peer_urls, client_urls: vec![], is_learner });
            let state = match state {
                "up" => Liveness::Running,
                "hung" => Liveness::Connected,
                "corrupt" => Liveness::CorruptAlarm,
                _ => Liveness::Down,
            };
            liveness.insert(id, state);
        }
        let mut args = line.split(' ');
        let target = args.next().unwrap().replace('#', "000000000000");
        let peer_urls =
            args.next().filter(|url| *url != "-").map(String::from).into_iter().collect();
        let learners_max = args.next().map_or(1, |max| max.parse().unwrap());
        let name = args.next().map(String::from);
        match decide(&ReplaceArgs { target, name, peer_urls, learners_max }, &all, &liveness) {
            Ok(Plan::Nothing(_)) => "nothing".to_owned(),
            Ok(Plan::Replace(Replacement { remove, peer_urls, is_voter, .. })) => match remove {
                _ if is_voter => format!("add the voter {}", peer_urls[0]),
                Some(old) => format!("remove {}, add {}", old.id >> 48, peer_urls[0]),
                None => format!("continue {}", peer_urls[0]),
            },
            Err(refusal) => format!("{refusal:?}"),
        }
    }

    #[test]
    fn every_state_has_a_safe_plan() {
        for (line, members, expected) in [
            // The first run.
            ("c", "a:up b:up c:down", "remove 3, add u3"),
            ("3# u9", "a:up b:up c:down", "remove 3, add u9"),
            ("3#", "a:up b:up c:hung", "remove 3, add u3"),
            ("c", "a:up b:up c:hung", "MayBeRunning"),
            ("3#", "a:up b:up c:up", "Running"),
            ("3#", "a:up b:up :hung", "Running"),
            ("c u9", "a:up b:up c:up", "Running"),
            ("c", "a:corrupt b:corrupt c:corrupt", "Running"),
            ("c", "a:corrupt b:corrupt c:down", "remove 3, add u3"),
            ("c", "a:up c:up c:down", "Ambiguous"),
            ("c u1", "a:up b:up c:down", "UrlTaken"),
            ("3#", "a:up c:up c:down", "NameTaken"),
            ("a", "a:up", "TooFewVoters"),
            ("b", "a:up b:down +c:up", "TooFewVoters"),
            ("c", "a:up b:hung c:down", "NoQuorum"),
            ("d", "a:up b:up c:down d:down", "NoQuorum"),
            ("e", "a:up b:up c:up d:down e:down", "remove 5, add u5"),
            ("c", "a:up b:up c:down +d:up", "add the voter u3"),
            ("9# u9", "a:up b:up +d:down", "add the voter u9"),
            ("9# u9", "a:up +d:up", "LearnerLimit"),
            ("9# u3", "a:up b:up :down +d:up", "continue u3"),
            ("c - 2", "a:up b:up c:down +d:up", "remove 3, add u3"),
            // After the removal.
            ("c", "a:up b:up", "NotFound"),
            ("9# u3", "a:up b:up", "continue u3"),
            ("9# u9", "a:up b:up c:down", "OtherVoterDown"),
            ("x u9 1 d", "a:up b:up c:hung", "OtherVoterDown"),
            // After the learner was added.
            ("9# u3", "a:up b:up +:down", "continue u3"),
            ("9# u3 1 c", "a:up b:up +c:up", "continue u3"),
            ("c u3 1 c", "a:up b:up +c:down", "continue u3"),
            ("9# u5", "a:up b:up c:up d:down +e:up", "continue u5"),
            // A learner that the command line does not identify may be meant to stay one.
            ("c", "a:up b:up +d:up", "NotFound"),
            ("c", "a:up b:up +:down", "NotFound"),
            ("9#", "a:up b:up +:down", "NotFound"),
            ("9#", "a:up b:up c:up +d:up", "NotFound"),
            ("d", "a:up b:up c:up +d:up", "Learner {"),
            ("d u4", "a:up b:up c:up +d:down", "Learner {"),
            ("4#", "a:up b:up c:up +d:down", "Learner {"),
            ("4#", "a:up b:up c:up +:hung", "Learner {"),
            ("4# u9 1 d", "a:up b:up c:up +d:down", "Learner {"),
            // After the promotion.
            ("c", "a:up b:up c:up", "nothing"),
            ("9# u3", "a:up b:up c:up", "nothing"),
            ("9# u3", "a:up b:up c:down", "UrlTaken"),
            ("9#", "a:up b:up c:down", "NotFound"),
            ("x u1", "a:up b:up c:up", "UrlTaken"),
        ] {
            let plan = plan_summary(line, members);
            assert!(plan.starts_with(expected), "replace {line} in {members}: {plan}");
        }
    }
}
