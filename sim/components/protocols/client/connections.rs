//! Dialing while members are down, and the connections of long-lived streams.

use std::time::Duration;

use norn_client::{Error, Options};

use super::executor::Port;
use super::members::{Members, PASSWORD, USER};
use super::pace::RETRY_DELAY_MAX;
use super::watches::created;
use crate::components::protocols::Check;

/// The documented time for which an endpoint that drops packets delays the next.
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);
/// How long endpoints that drop packets may delay the connection to another that is back.
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(5);
/// A timeout of zero stands for this one.
const TIMEOUT_IF_ZERO: Duration = Duration::from_secs(20);
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
/// How much later than configured a ping may come.
const PING_LATENESS_MAX: Duration = Duration::from_secs(2);
/// Long-lived streams on the connection that unary calls use.
const PRIMARY_STREAMS_MAX: usize = 16;

/// Returns a timeout to configure, and the timeout that the client must then apply.
fn draw_timeout(members: &mut Members<'_>) -> (Duration, Duration) {
    let configured = Duration::from_secs(*members.rng.pick(&[0, 3, 7]));
    let effective = if configured.is_zero() { TIMEOUT_IF_ZERO } else { configured };
    (configured, effective)
}

/// Concurrent calls share one connection and one token, as soon as any member accepts it.
pub(super) fn dial(members: &mut Members<'_>) -> Check {
    let count = members.order.len();
    let (configured, dial_timeout) = draw_timeout(members);
    let draw = |_| *members.rng.pick(&[Port::Accepts, Port::Refuses, Port::DropsPackets]);
    let ports: Vec<Port> = (0..count).map(draw).collect();
    members.steps.note(format!("{ports:?}, dial timeout {configured:?}"));
    members.executor.world.lock().ports = ports.clone();
    let client = members
        .client(|options| options.user(USER, PASSWORD).dial_timeout(configured).timeout(None))?;

    // While no member accepts connections, a call with a timeout fails as not sent.
    let is_all_down = !ports.contains(&Port::Accepts);
    if is_all_down {
        let timeout = Duration::from_millis(1_234);
        let with_timeout = client.with_timeout(timeout);
        let task = members.executor.spawn(async move { with_timeout.authenticate().await });
        require!(matches!(members.expect_result(&task, timeout)?, Err(Error::NotSent(_))));
    }

    // Calls without a timeout wait until a member is back.
    let tasks = [(); 3].map(|()| members.executor.spawn(client.put("k", "v")));
    let mut delay_max = Duration::ZERO;
    if is_all_down {
        delay_max = end_outage(members, &ports, tasks.len(), dial_timeout)?;
    }

    // The client skips the members that are down. Only those that drop packets cost time.
    while members.executor.world.lock().ports[members.order[0]] != Port::Accepts {
        if ports[members.order[0]] == Port::DropsPackets {
            delay_max += ATTEMPT_DELAY;
        }
        members.expect_failover();
    }

    let mut call = members.expect_call("Auth/Authenticate", delay_max)?;
    let token = members.issue_token(&mut call)?;
    for _ in &tasks {
        let mut put = members.expect_call("KV/Put", RETRY_DELAY_MAX)?;
        require_eq!((put.link, put.header("token")), (call.link, Some(&token[..])));
        members.respond(&mut put, &());
    }

    // The members that did not respond are tried last.
    members.executor.world.lock().ports.fill(Port::Accepts);
    client.switch_endpoint();
    members.expect_failover();
    let task = members.executor.spawn(client.put("k", "v"));
    members.serve::<()>("KV/Put", &())?;
    require!(members.expect_result(&task, Duration::ZERO)?.is_ok());
    require!(tasks.iter().all(|task| task.take().is_some_and(|result| result.is_ok())));
    Ok(())
}

/// Lets an outage of all members last for a while, and then brings one member back. Returns how
/// long the client may take to dial again.
fn end_outage(
    members: &mut Members<'_>,
    ports: &[Port],
    waiting_calls: usize,
    dial_timeout: Duration,
) -> Check<Duration> {
    let count = ports.len();

    // The client must not dial in a busy loop.
    let outage = Duration::from_millis(members.rng.between(1, 10_000));
    members.expect_silence(outage)?;
    let rounds = 20 + outage.as_millis() as usize / 100;
    require!(members.executor.world.lock().dials <= waiting_calls * count * count * rounds);

    let member = members.rng.below(count as u64) as usize;
    members.executor.world.lock().ports[member] = Port::Accepts;

    if !ports.contains(&Port::DropsPackets) {
        return Ok(RETRY_DELAY_MAX);
    }
    Ok(if count == 1 { dial_timeout + RETRY_DELAY_MAX } else { RECONNECT_DELAY_MAX })
}

/// Watches are spread over connections within the limits, and pings detect a silent member.
pub(super) fn keep_alive(members: &mut Members<'_>) -> Check {
    let time = Duration::from_secs(*members.rng.pick(&[1, 13]));
    let (configured, timeout) = draw_timeout(members);
    let watches = *members.rng.pick(&[0, 1, 1, 4, PRIMARY_STREAMS_MAX, PRIMARY_STREAMS_MAX + 1]);
    let is_always = members.rng.chance_permille(300);
    members.limits.streams_max = *members.rng.pick(&[3, 100]);
    if is_always {
        members.limits.keepalive.ping_min = Duration::ZERO;
    }
    members.steps.note(format!("{watches} watches, {time:?}, {configured:?}, always: {is_always}"));

    let always = |options: Options| if is_always { options.keep_alive_always() } else { options };
    let client = members.client(|options| always(options).keep_alive(time, configured))?;
    let task = members.executor.spawn(client.put("k", "v"));
    members.serve::<()>("KV/Put", &())?;
    require!(members.expect_result(&task, Duration::ZERO)?.is_ok());

    let mut tasks = Vec::new();
    for nth in 0..watches {
        let watch = client.watch("k");
        tasks.push(members.executor.spawn(async { watch.await.ok()?.next().await }));
        let mut call = members.expect_call("Watch/Watch", Duration::ZERO)?;
        let streams_per_link = PRIMARY_STREAMS_MAX.min(members.limits.streams_max as usize);
        require_eq!(call.link, nth / streams_per_link);
        members.send(&mut call, &created(1));
    }

    // By default, an idle connection has no ping after that of its handshake.
    let time = time.max(KEEPALIVE_TIME_MIN);
    if watches == 0 && !is_always {
        members.expect_silence(3 * time)?;
        require_eq!(members.links[0].pings.len(), 1);
        return Ok(());
    }

    // The member acknowledges two pings. With a single watch, it then falls silent, and the watch
    // must move to the next member.
    members.settle()?;
    for is_silent in [false, false, watches == 1] {
        members.links[0].is_silent = is_silent;
        members.expect_ping(0, time, time + PING_LATENESS_MAX)?;
    }
    if watches == 1 {
        members.expect_silence(timeout - Duration::from_nanos(1))?;
        members.expect_failover();
        members.expect_call("Watch/Watch", RETRY_DELAY_MAX)?;
    }

    require!(!tasks.iter().any(|task| task.is_done()));
    Ok(())
}
