//! A member was away for long, and has moved meanwhile. What it missed comes as a whole database, and the first ones get lost on their way.

use std::rc::Rc;

use madsim::task::spawn_local;
use norn_server::runtime::simulated::{self as world, Death};

use super::{PATIENCE, fail, is_patient, visit, voters, write};
use crate::cluster::events::pass;
use crate::cluster::grpc::Channel;
use crate::cluster::members;
use crate::cluster::moves::tell_new_address;
use crate::cluster::state::State;
use crate::rng::Rng;

/// Writes while the member is away: more than any log reaches back then.
const MISSED: usize = 300;
/// Databases that get lost.
const LOST: u32 = 2;
/// Limit for the member to catch up, in microseconds.
const WITHIN_US: u64 = 40_000_000;
const LOOK_EVERY_US: u64 = 200_000;

pub async fn catch_up(state: &Rc<State>, rng: &mut Rng, visitor: usize) {
    let members = voters(state);
    let leader = state.leader();
    let away = members.iter().copied().find(|host| Some(*host) != leader);
    let (Some(leader), Some(away)) = (leader, away.filter(|_| members.len() > 2)) else { return };
    if !state.options.misses_much() || !is_patient(&state.options) {
        return;
    }
    world::kill(away, Death::Process, 0);
    let is_moved = state.options.seed % 16 == 6;
    visit(visitor, move || async move {
        if is_moved {
            tell_new_address(away).await;
        }
        let Ok(channel) = Channel::open(leader, PATIENCE).await else { return };
        let writes: Vec<_> = (0..MISSED)
            .map(|number| {
                let channel = channel.clone();
                spawn_local(async move { write(&channel, &format!("missed {number}")).await })
            })
            .collect();
        for written in writes {
            // (A leader may still change. Then less was missed.)
            let _ = written.await;
        }
    })
    .await;
    state.loses_databases.set(LOST);
    let wanted = state.raft.borrow().model.applied;
    members::start(state, away);
    let from = State::now_us();
    let applied = || state.members.borrow()[away].place.map_or(0, |(applied, ..)| applied);
    while applied() < wanted && !state.has_failed() {
        if State::now_us() - from > WITHIN_US {
            let detail = format!("n{}: {} of {wanted}", away + 1, applied());
            return fail("Who was away catches up.", detail);
        }
        pass(state, rng, State::now_us() + LOOK_EVERY_US).await;
    }
    state.loses_databases.set(0);
}
