//! Dialing while members are down, and the connections of long-lived streams.

use std::time::Duration;

use norn_client::{Error, Options};

use super::backoff;
use super::executor::Port;
use super::members::{Members, PASSWORD, USER};
use super::watches::created;
use crate::components::Check;

/// How long an endpoint that drops packets delays the next.
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);
const REDIAL_INTERVAL: Duration = Duration::from_secs(2);
/// A timeout of zero stands for this one.
const TIMEOUT_IF_ZERO: Duration = Duration::from_secs(20);
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
/// The client checks its connections at this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Long-lived streams on the connection that unary calls use.
const PRIMARY_STREAMS_MAX: usize = 16;

fn draw_timeout(members: &mut Members<'_>) -> (Duration, Duration) {
    let configured = Duration::from_secs(*members.rng.pick(&[0, 3, 7]));
    (configured, if configured.is_zero() { TIMEOUT_IF_ZERO } else { configured })
}

/// Concurrent calls share one connection and one token, as soon as any member accepts it.
pub(super) fn dial(members: &mut Members<'_>) -> Check {
    let count = members.order.len();
    let (configured, dial_timeout) = draw_timeout(members);
    let draw = |_| *members.rng.pick(&[Port::Accepts, Port::Refuses, Port::DropsPackets]);
    let ports: Vec<Port> = (0..count).map(draw).collect();
    members.steps.push(format!("{ports:?}, dial timeout {configured:?}"));
    members.executor.world.lock().ports = ports.clone();
    let client =
        members.client(|o| o.user(USER, PASSWORD).dial_timeout(configured).timeout(None))?;
    let mut call = None;
    if !ports.contains(&Port::Accepts) {
        let timeout = Duration::from_millis(1_234);
        let impatient = client.with_timeout(timeout);
        let task = members.executor.spawn(async move { impatient.authenticate().await });
        require!(matches!(members.expect_result(&task, timeout)?, Err(Error::NotSent(_))));
    }
    let tasks = [(); 3].map(|()| members.executor.spawn(client.put("k", "v")));
    if !ports.contains(&Port::Accepts) {
        let outage = Duration::from_millis(members.rng.between(1, 10_000));
        members.expect_silence(outage)?;
        let rounds = 20 + outage.div_duration_f32(backoff(9)) as usize;
        require!(members.executor.world.lock().dials <= tasks.len() * count * count * rounds);
        let member = members.rng.below(count as u64) as usize;
        members.executor.world.lock().ports[member] = Port::Accepts;
        let longest = match count {
            _ if !ports.contains(&Port::DropsPackets) => backoff(9),
            1 => dial_timeout + backoff(9),
            _ => REDIAL_INTERVAL + backoff(9) + 4 * ATTEMPT_DELAY,
        };
        call = Some(members.expect_call_within("Auth/Authenticate", longest)?);
    }
    let mut delay = Duration::ZERO;
    while members.executor.world.lock().ports[members.order[0]] != Port::Accepts {
        delay += ATTEMPT_DELAY * u32::from(ports[members.order[0]] == Port::DropsPackets);
        members.expect_failover();
    }
    let mut call = call.map_or_else(|| members.expect_call("Auth/Authenticate", delay), Ok)?;
    let token = members.issue_token(&mut call)?;
    for _ in &tasks {
        let mut put = members.expect_call_within("KV/Put", backoff(9))?;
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
    members.steps.push(format!("{watches} watches, {time:?}, {configured:?}, always: {is_always}"));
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
        require_eq!(call.link, nth / PRIMARY_STREAMS_MAX.min(members.limits.streams_max as usize));
        members.send(&mut call, &created(1));
    }
    let time = time.max(KEEPALIVE_TIME_MIN);
    if watches == 0 && !is_always {
        members.expect_silence(3 * time)?;
        require_eq!(members.links[0].pings.len(), 1);
        return Ok(());
    }
    members.settle()?;
    for is_silent in [false, false, watches == 1] {
        members.links[0].is_silent = is_silent;
        members.expect_ping(0, time, time + CHECK_INTERVAL)?;
    }
    if watches == 1 {
        members.expect_failover();
        let delay = if members.order.len() == 1 { backoff(0) } else { Duration::ZERO };
        members.expect_call("Watch/Watch", timeout + delay)?;
    }
    require!(!tasks.iter().any(|task| task.is_done()));
    Ok(())
}
