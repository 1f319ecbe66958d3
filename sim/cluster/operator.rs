//! An operator who adds members on spare machines, promotes and removes them, through the public
//! API. Also tracks the membership, according to the member that has applied most.

use std::time::Duration;

use bytes::Bytes;
use norn_node::{Method, Node};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::disk::Reader;
use prost::Message;

use super::addresses::peer_url;
use super::channel::{CallError, Channel};
use super::state::{Event, State, state};
use crate::driver::operator::{Change, draw_pause_us};
use crate::event_log::record::EventKind;
use crate::rng::Rng;
use crate::run_plan::fault::FaultKind;

/// The timeout of the operator's requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How often alarms are checked.
const ALARM_POLL_INTERVAL: Duration = Duration::from_millis(700);
/// No voter is removed with this few started voters. A removed leader of two exits before the other
/// is sure to learn of it, and so does the leader of three with a fourth that has not started.
const VOTERS_MIN: usize = 3;

/// Updates the known membership after a member's turn.
pub fn observe(state: &State, node: &Node<Reader>) {
    let mut known = state.membership.borrow_mut();
    if node.applied() <= known.applied {
        return;
    }
    known.applied = node.applied();
    let role =
        |member: &norn_node::Member| (member.id, member.is_learner, member.peer_urls.clone());
    if node.members().iter().map(role).eq(known.members.iter().map(role)) {
        return;
    }
    known.members = node.members().iter().cloned().collect();
    let mut machines = state.members.borrow_mut();
    for (host, machine) in machines.iter_mut().enumerate() {
        let member = known.member_on(host);
        machine.is_learner = member.is_some_and(|member| member.is_learner);
        match (machine.is_member, member.is_some()) {
            (false, true) if !machine.is_retired => {
                machine.is_member = true;
                state.counts.borrow_mut().joins += 1;
                // A task spawned from a member's own turn would die with that member.
                state.push_event(Event::Joined { host });
            }
            (true, false) => {
                (machine.is_member, machine.is_leaving, machine.is_retired) = (false, true, true);
                state.counts.borrow_mut().leaves += 1;
            }
            _ => {}
        }
    }
}

/// Changes the membership at random intervals during the fault phase.
pub async fn run(mut rng: Rng) {
    let state = state();
    while state.options.member_every_us > 0 && !state.is_healed.get() && !state.has_failed() {
        let pause = draw_pause_us(&state.options, &mut rng);
        madsim::time::sleep(Duration::from_micros(pause)).await;
        if let Some(change) = choose_change(&state, &mut rng) {
            request(state.pick_member(rng.below(1 << 32) as usize), change).await;
        }
    }
}

/// Makes a call whose outcome shows in the state of the cluster.
pub(super) async fn request(node: usize, (method, body): (Method, Bytes)) {
    state().record_with_detail(EventKind::Operate { node }, || format!("{method:?}"));
    if let Ok(channel) = Channel::open(node, REQUEST_TIMEOUT).await {
        let _ = channel.call(method, body, REQUEST_TIMEOUT, false).await;
    }
}

/// Requests a membership change from this member.
pub async fn change_at(host: usize) {
    let state = state();
    let drawn = choose_change(&state, &mut Rng::new(state.options.seed ^ State::now_us()));
    if let Some(change) = drawn.filter(|_| !state.is_healed.get()) {
        request(host, change).await;
    }
}

/// Disarms the alarms raised by full disks and quotas, after freeing space.
pub async fn clear_alarms_loop() {
    let state = state();
    let mut turn = 0;
    while !state.has_failed() && !state.is_unhurried.get() && !state.is_over.get() {
        madsim::time::sleep(ALARM_POLL_INTERVAL).await;
        turn += 1;
        // A request for the alarms is a proposal, and the cluster would never be idle.
        let has_alarm = !state.raft.borrow().model.alarms.is_empty();
        if (has_alarm || state.raft.borrow().lost_at.is_some())
            && let Ok(channel) = Channel::open(state.pick_member(turn), REQUEST_TIMEOUT).await
        {
            // It is retried in the next round.
            let _ = clear_alarms(&state, &channel).await;
        }
    }
}

async fn clear_alarms(state: &State, channel: &Channel) -> Result<(), CallError> {
    let get = pb::AlarmRequest::default().encode_to_vec().into();
    let listed = channel.call(Method::Alarm, get, REQUEST_TIMEOUT, false).await?;
    let listed = pb::AlarmResponse::decode(listed).expect("a list of alarms");
    if state.options.quota_bytes > 0 && !listed.alarms.is_empty() {
        state.record(EventKind::Fault { kind: FaultKind::Quota, node: None });
        let revision = listed.header.map_or(0, |header| header.revision);
        let compact = pb::CompactionRequest { revision, physical: true }.encode_to_vec().into();
        // It may be compacted already.
        let _ = channel.call(Method::Compact, compact, REQUEST_TIMEOUT, false).await;
        let defragment = pb::DefragmentRequest::default().encode_to_vec().into();
        channel.call(Method::Defragment, defragment, REQUEST_TIMEOUT, false).await?;
    }
    for alarm in listed.alarms {
        let action = pb::alarm_request::AlarmAction::Deactivate.into();
        let r = pb::AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
        channel.call(Method::Alarm, r.encode_to_vec().into(), REQUEST_TIMEOUT, false).await?;
    }
    Ok(())
}

fn choose_change(state: &State, rng: &mut Rng) -> Option<(Method, Bytes)> {
    let (known, machines) = (state.membership.borrow(), state.members.borrow());
    let spare = machines.iter().position(|machine| !machine.is_member && !machine.is_retired);
    // A member has a name once it has started.
    let votes = |member: &&norn_node::Member| !member.is_learner && !member.name.is_empty();
    let limits = (spare.is_some(), known.members.iter().filter(votes).count() > VOTERS_MIN);
    let change = Change::draw(&state.options, &known.members, limits, rng)?;
    Some(change.encode(|| peer_url(spare.expect("there is one to add"))))
}
