//! What members decide and advise after a disaster.
//!
//! A case begins with diverged logs. Each server then keeps its log, loses it, or does not respond.
//! The model is Raft's rule for elections: a log that would lose one may lack committed entries.

use std::time::Duration;

use norn_harness::rng::Rng;

use norn_membership::{
    Activity, Data, Directory, EpochKind, EpochStart, Member, Mode, Position, Remedy, Server,
    Situation, Step, Verdict, advise, decide,
};

use super::Steps;
use crate::components::raft::diverged::{self, DurableLog};

const CLUSTER: u64 = 0xc1;
const RECOVERED_CLUSTER: u64 = 0xc2;
/// An empty server generates an ID that no member has.
const FIRST_GENERATED_ID: u64 = 100;

struct Disaster {
    members: Vec<Member>,
    /// Each member's server, as its peers see it.
    servers: Vec<Server>,
}

pub(super) fn run(mut rng: Rng, steps: &Steps) {
    let disaster = Disaster::draw(&mut rng, steps);

    if steps.keeps_next(rng.state()) {
        steps.record_action("every server advises", None);
        disaster.check_advice();
    }

    for own in 0..disaster.servers.len() {
        if !steps.keeps_next(rng.state()) {
            continue;
        }

        match &disaster.servers[own].directory {
            Directory::Data(data) => {
                let is_forced = rng.chance_permille(500);
                steps.record_action(if is_forced { "force" } else { "recover" }, Some(own));
                disaster.check_new_cluster(own, data, is_forced);
            }
            Directory::Empty { .. } => {
                steps.record_action("start without data", Some(own));
                disaster.check_empty_server(own);
            }
            _ => {}
        }
    }
}

impl Disaster {
    fn draw(rng: &mut Rng, steps: &Steps) -> Disaster {
        let size = *rng.pick(&[3, 5, 5]);
        let logs = diverged::draw_logs(rng, size);

        // The last member may have been added, and never started.
        let mut members: Vec<Member> = (1..=size as u64).map(member).collect();
        members[size - 1].has_run = rng.chance_permille(700);

        let silent_permille = *rng.pick(&[0, 0, 300]);
        let mut servers = Vec::new();
        for (member, log) in members.iter().zip(&logs) {
            // A server that shrinking leaves out is empty.
            let is_kept = steps.keeps_next(rng.state());

            let directory = if is_kept && rng.chance_permille(silent_permille) {
                steps.record("silent", member.id);
                Directory::Unknown { cause: "connection refused".to_owned() }
            } else if is_kept && member.has_run && rng.chance_permille(500) {
                steps.record("survivor", member.id);
                Directory::Data(report(member.id, log, &members))
            } else {
                Directory::Empty { member: FIRST_GENERATED_ID + member.id }
            };

            servers.push(Server::new(&member.name, &member.peer_urls, directory));
        }
        Disaster { members, servers }
    }

    fn situation(&self, own: usize) -> Situation {
        let mut peers = self.servers.clone();
        let own = peers.remove(own);

        Situation::new(Mode::Auto, own, peers)
    }

    fn survivors(&self) -> impl Iterator<Item = &Data> {
        self.servers.iter().filter_map(Server::data)
    }

    fn has_silent_server(&self) -> bool {
        self.servers.iter().any(|server| matches!(server.directory, Directory::Unknown { .. }))
    }

    fn is_quorum(&self, count: usize) -> bool {
        count > self.members.len() / 2
    }

    /// A recovery is advised exactly if it is needed and every server has responded. All servers
    /// then name the same survivor, whose log would win an election.
    fn check_advice(&self) {
        let survivor_count = self.survivors().count();
        let needs_recovery = survivor_count > 0 && !self.is_quorum(survivor_count);
        let newest = self.survivors().map(|data| data.position).max().flatten();

        let mut named = None;
        for (own, server) in self.servers.iter().enumerate() {
            if matches!(server.directory, Directory::Unknown { .. }) {
                continue;
            }

            let advice = advise(&self.situation(own));
            let is_recovery = advice.remedy == Remedy::Recover;
            assert_eq!(is_recovery, needs_recovery && !self.has_silent_server(), "{advice:?}");
            if !is_recovery {
                continue;
            }

            let chosen = self.servers.iter().find(|server| server.name == advice.member);
            let position = chosen.and_then(Server::data).and_then(|data| data.position);
            assert_eq!(position, newest, "{advice:?}");
            assert_eq!(*named.get_or_insert(advice.member.clone()), advice.member);
        }
    }

    /// A cluster that is recovered or forced from one survivor serves exactly if the old one has no
    /// quorum, and no other survivor may have a write that it lacks.
    fn check_new_cluster(&self, own: usize, copy: &Data, is_forced: bool) {
        let last = copy.position.expect("every survivor reports it");

        let mut start = EpochStart::forced(copy.epoch(), &[]);
        start.source.revision = last.index.cast_signed();
        if !is_forced {
            let first = i64::from(u32::MAX);
            start =
                EpochStart::restored(EpochKind::Restore, start.source, first, Duration::ZERO, 0);
        }

        let mut new = copy.clone();
        new.cluster = if is_forced { CLUSTER } else { RECOVERED_CLUSTER };
        new.activity = Activity::Unchecked;
        new.members = vec![self.members[own].clone()];
        new.epoch_start = Some(start);

        let mut situation = self.situation(own);
        situation.own.directory = Directory::Data(new);
        situation.without_force = is_forced.then(|| copy.clone());

        // Without the flag, a forced member would still vote in the old cluster.
        let voter_count = self.survivors().count() - usize::from(!is_forced);
        let is_newer = |data: &Data| {
            let has_more_writes = !is_forced && data.revision > last.index.cast_signed();
            data.position > copy.position || has_more_writes
        };

        let may_serve = !self.is_quorum(voter_count) && !self.survivors().any(is_newer);
        let expected = if may_serve { Verdict::Serve } else { Verdict::GiveUp };
        assert_eq!(decide(&situation), expected, "{situation:?}");
    }

    /// An empty server starts no cluster beside data or silence. It takes the ID of an added member
    /// only if every quorum has a survivor, one of which would know that the ID was used.
    fn check_empty_server(&self, own: usize) {
        let situation = self.situation(own);
        let survivor_count = self.survivors().count();

        let is_safe = match decide(&situation) {
            Verdict::Enter(Step::Confirm(_) | Step::Bootstrap(_)) => {
                survivor_count == 0 && !self.has_silent_server()
            }
            Verdict::Enter(Step::Adopt(id, _)) => {
                let is_unused = id == self.members[own].id && !self.members[own].has_run;
                is_unused && !self.is_quorum(self.members.len() - survivor_count)
            }
            _ => true,
        };
        assert!(is_safe, "{situation:?}");
    }
}

fn member(id: u64) -> Member {
    Member {
        id,
        name: format!("n{id}"),
        peer_urls: vec![format!("http://n{id}:2380")],
        has_run: true,
        ..Member::default()
    }
}

/// What a member without a leader reports. Each committed entry counts as a revision.
fn report(id: u64, log: &DurableLog, members: &[Member]) -> Data {
    let (term, index) = log.last();
    let awaited = members.iter().filter(|member| !member.has_run);

    Data {
        cluster: CLUSTER,
        member: id,
        is_used: true,
        term: log.state.term.0,
        position: Some(Position::new(term.0, index.0)),
        revision: log.state.commit.0.cast_signed(),
        members: members.to_vec(),
        awaited: awaited.map(|member| member.id).collect(),
        ..Data::default()
    }
}
