//! Faults for members that manage themselves: wipes of any member, kills while one joins, and
//! growth. No membership command is sent.

use std::time::Duration;

use crate::chaos::problem::{Problem, member_name};
use crate::chaos::run::Run;

/// Log messages of a member that joins, in order, which also occur if it has restarted meanwhile.
pub(crate) const JOIN_STEPS: [&str; 5] = [
    "configuring peer listeners",
    "starting an etcd server",
    "peer became active",
    "became follower",
    "published local member",
];

/// A kill and an immediate start while a member joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JoinKill {
    /// One of the [`JOIN_STEPS`].
    pub after_line: &'static str,
    pub delay: Duration,
    /// Whether the leader is killed, instead of the member that joins.
    pub is_of_leader: bool,
}

/// Starts new members, whose `--initial-cluster` lists the larger cluster.
pub(crate) async fn grow(run: &mut Run, count: usize, kills: &[JoinKill]) -> Result<(), Problem> {
    let first = run.members.count();
    for _ in 0..count {
        run.members.provision()?;
    }
    run.announce_members();

    for member in first..first + count {
        run.start(member).await?;
    }
    interrupt_join(run, first, kills).await
}

pub(crate) async fn wipe(run: &mut Run, member: usize, kills: &[JoinKill]) -> Result<(), Problem> {
    let role = if member == run.leadership.leader { "the leader" } else { "a follower" };
    run.details.push(format!("episode {}: {} was {role}", run.episode, member_name(member)));

    run.members.server(member).kill();
    run.members.server(member).wipe();
    run.start(member).await?;
    interrupt_join(run, member, kills).await
}

async fn interrupt_join(run: &mut Run, joining: usize, kills: &[JoinKill]) -> Result<(), Problem> {
    for kill in kills {
        run.members.server(joining).wait_log(kill.after_line);
        tokio::time::sleep(kill.delay).await;

        let victim = if kill.is_of_leader { run.leadership.leader } else { joining };
        run.members.server(victim).kill();
        run.start(victim).await?;
    }
    Ok(())
}
