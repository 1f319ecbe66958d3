//! A lease whose renewals are late, lost or rejected. The client must renew it in time, and never
//! claim that it is alive when it may have expired.

use std::time::Duration;

use norn_client::{Client, Error, LeaseKeepAlive, Session};
use norn_proto::etcdserverpb as pb;

use super::executor::Task;
use super::failures::DENIED;
use super::members::{Call, Members};
use super::pace::{Pace, RETRY_DELAY_MAX};
use crate::components::protocols::Check;

pub(super) const LEASE: i64 = 0x2a;
/// Until the client learns the TTL, it must meet the bounds for this one.
const UNKNOWN_TTL: Duration = Duration::from_secs(6);
/// The most renewals that may be in flight at once.
const IN_FLIGHT_MAX: usize = 10;

enum Handle {
    Session(Session),
    KeepAlive(LeaseKeepAlive),
}

/// The client's handle of the lease, and the model of what it knows.
struct Holder {
    handle: Handle,
    /// Ends when the handle reports the loss of the lease.
    lost: Task<()>,
    has_lapsed: bool,
    /// Whether the client had a connection when it began the last renewal.
    was_connected: bool,
    ttl: Duration,
    /// When the last confirmed grant or renewal was sent. The TTL counts from then.
    confirmed: Option<Duration>,
    pace: Pace,
}

/// Starts a session, whose grant takes `latency`.
pub(super) fn start_session(
    members: &mut Members<'_>,
    client: &Client,
    ttl: Duration,
    latency: Duration,
) -> Check<Session> {
    let client = client.clone();
    // The member raises the TTL.
    let task = members.executor.spawn(async move { client.session(Duration::from_secs(1)).await });
    let mut call = members.expect_call("Lease/LeaseGrant", Duration::ZERO)?;
    members.expect_silence(latency)?;

    let ttl = ttl.as_secs() as i64;
    members.respond(&mut call, &pb::LeaseGrantResponse { id: LEASE, ttl, ..Default::default() });
    members.expect_result(&task, Duration::ZERO)?.map_err(|error| error.to_string())
}

pub(super) fn expect_revocation(members: &mut Members<'_>) -> Check {
    require_eq!(members.serve::<pb::LeaseRevokeRequest>("Lease/LeaseRevoke", &())?.id, LEASE);
    Ok(())
}

pub(super) fn run(members: &mut Members<'_>) -> Check {
    let client = members.client(|options| options)?;
    let mut holder = Holder::new(members, &client)?;

    for _ in 0..members.rng.below(6) {
        if !members.keeps_next_step() {
            continue;
        }

        let (mut call, mut sent) = holder.expect_renewals(members)?;

        // Some renewals fail, at times often enough in a row that the client has to pause.
        for _ in 0..*members.rng.pick(&[0, 0, 0, 0, 0, 0, 1, 10]) {
            members.finish(&call, 13, "internal");
            (call, sent) = holder.expect_renewal(members, members.now() + RETRY_DELAY_MAX)?;
        }

        holder.confirm_renewal(members, &mut call, sent)?;
    }

    members.settle()?;
    match members.rng.below(3) {
        _ if members.has_request() => holder.reject_renewal(members),
        0 => holder.reject_renewal(members),
        1 => holder.revoke(members, client),
        _ => holder.release(members),
    }
}

impl Holder {
    /// Starts a session, whose grant counts as the first confirmed renewal. Or keeps a lease alive
    /// that was granted elsewhere, so that the client does not know its TTL yet.
    fn new(members: &mut Members<'_>, client: &Client) -> Check<Holder> {
        let ttl = Duration::from_secs(*members.rng.pick(&[1, 6, 12]));
        let is_session = members.rng.chance_permille(500);
        let confirmed = is_session.then(|| members.now());

        let (handle, lost) = if is_session {
            let latency = ttl / 7 * members.rng.below(3) as u32;
            let session = start_session(members, client, ttl, latency)?;
            let handle = Handle::Session(session.clone());
            (handle, members.executor.spawn(async move { session.lost().await }))
        } else {
            let kept = client.keep_alive(LEASE);
            let handle = Handle::KeepAlive(kept.clone());

            // Dropping another handle of the same lease must not stop the renewals.
            let other_client = client.clone();
            drop(other_client.keep_alive(LEASE));
            (handle, members.executor.spawn(async move { kept.lost().await }))
        };

        let pace = Pace::default();
        let was_connected = is_session;
        Ok(Holder { handle, lost, has_lapsed: false, was_connected, ttl, confirmed, pace })
    }

    /// The last instant before the lease can have expired.
    fn last_valid_instant(&self) -> Option<Duration> {
        self.confirmed.map(|sent| sent + self.ttl - Duration::from_nanos(1))
    }

    fn is_alive(&self) -> bool {
        match &self.handle {
            Handle::Session(session) => session.is_alive(),
            Handle::KeepAlive(kept) => kept.is_alive(),
        }
    }

    /// Checks that the handle is alive for most of the TTL, and reports a loss before the TTL ends.
    fn check(&mut self, members: &mut Members<'_>) -> Check {
        members.settle()?;
        let now = members.now();
        if self.is_alive() {
            require!(self.last_valid_instant().is_some_and(|instant| now < instant));
        } else if let Some(sent) = self.confirmed {
            require!(now >= sent + self.ttl * 9 / 10);
            self.has_lapsed = true;
        }

        require_eq!(self.lost.is_done(), self.has_lapsed);
        Ok(())
    }

    /// Checks the handle while time passes until `limit`. Returns whether a request came by then.
    fn wait(&mut self, members: &mut Members<'_>, limit: Duration) -> Check<bool> {
        let instant = self.last_valid_instant().filter(|instant| *instant < limit);
        for stop in instant.into_iter().chain([limit]) {
            members.run_until(stop, |_| false)?;
            self.check(members)?;
        }
        Ok(members.has_request())
    }

    /// Demands a renewal no later than `due`. Returns its call, and when it was sent.
    fn expect_renewal(
        &mut self,
        members: &mut Members<'_>,
        due: Duration,
    ) -> Check<(Call, Duration)> {
        self.wait(members, due)?;
        let mut call = members.expect_call("Lease/LeaseKeepAlive", Duration::ZERO)?;
        self.pace.check_attempt(members.now())?;

        require_eq!(members.read::<pb::LeaseKeepAliveRequest>(&mut call)?.id, LEASE);
        require!(!call.is_request_complete);
        Ok((call, members.now()))
    }

    /// Demands a renewal within half of the TTL, and leaves it unanswered for a while, so that it
    /// may be hedged. Returns any renewal in flight, and when it was sent.
    fn expect_renewals(&mut self, members: &mut Members<'_>) -> Check<(Call, Duration)> {
        let due = self.confirmed.map_or(members.now(), |sent| sent + self.ttl / 2);
        let mut in_flight = vec![self.expect_renewal(members, due)?];

        // The response comes within the TTL, so that the first renewal does not time out.
        let ttl = if self.confirmed.is_some() { self.ttl } else { UNKNOWN_TTL };
        let tenths = *members.rng.pick(&[0, 0, 1, 2, 4, 6, 9]);
        let response_at = members.now() + ttl * tenths / 10;
        let mut hedge_due = members.now() + ttl / 2;
        while self.wait(members, response_at.min(hedge_due))? {
            // A renewal that had to dial is hedged on the same connection.
            if self.was_connected {
                members.expect_failover();
            }
            self.was_connected = !self.was_connected;

            in_flight.push(self.expect_renewal(members, hedge_due)?);
            require!(in_flight.len() <= IN_FLIGHT_MAX);
            hedge_due = members.now() + ttl / 2;
        }

        require!(response_at < hedge_due);
        self.was_connected = true;

        let answered = members.rng.below(in_flight.len() as u64) as usize;
        Ok(in_flight.swap_remove(answered))
    }

    /// Responds to a renewal that was sent at `sent`, and checks that the handle reports it.
    fn confirm_renewal(
        &mut self,
        members: &mut Members<'_>,
        call: &mut Call,
        sent: Duration,
    ) -> Check {
        let renewed = self.await_renewal(members)?;
        let ttl = self.ttl.as_secs() as i64;
        members.send(call, &pb::LeaseKeepAliveResponse { header: None, id: LEASE, ttl });
        self.confirmed = Some(sent);

        // The client ends the stream, and does not cancel it.
        members.read_bytes(call)?;
        require!(call.is_request_complete);
        members.finish(call, 0, "");

        if let Some(renewed) = renewed {
            require_eq!(members.expect_result(&renewed, Duration::ZERO)?, Ok(self.ttl));
        }

        self.check(members)
    }

    /// Starts to wait for the next renewal, after those that were not reported yet.
    fn await_renewal(
        &self,
        members: &mut Members<'_>,
    ) -> Check<Option<Task<Result<Duration, Error>>>> {
        let Handle::KeepAlive(kept) = &self.handle else { return Ok(None) };
        let mut kept = kept.clone();
        let has_earlier = self.confirmed.is_some();
        let task = members.executor.spawn(async move {
            if has_earlier {
                kept.renewed().await?;
            }
            kept.renewed().await
        });

        members.settle()?;
        require!(!task.is_done());
        Ok(Some(task))
    }

    /// Responds to the next renewal that the lease has expired, or that permission is denied.
    /// Either ends the renewals.
    fn reject_renewal(mut self, members: &mut Members<'_>) -> Check {
        let (mut call, _) = self.expect_renewals(members)?;
        let renewed = self.await_renewal(members)?;

        let is_expired = members.rng.chance_permille(500);
        if is_expired {
            members.respond(&mut call, &pb::LeaseKeepAliveResponse::default());
        } else {
            members.finish(&call, DENIED.code, DENIED.text);
        }
        members.settle()?;

        require!(!self.is_alive() && self.lost.is_done());
        let error = renewed.and_then(|task| task.take()?.err());
        require!(matches!(self.handle, Handle::Session(_)) || error.is_some());
        require!(error.is_none_or(|error| (error == Error::SessionLost) == is_expired));

        members.expect_silence(self.ttl)?;
        self.release(members)
    }

    fn revoke(self, members: &mut Members<'_>, client: Client) -> Check {
        let task = match &self.handle {
            Handle::Session(session) => members.executor.spawn(session.clone().close()),
            Handle::KeepAlive(_) => {
                members.executor.spawn(async move { client.revoke(LEASE).await })
            }
        };
        let mut call = members.expect_call("Lease/LeaseRevoke", Duration::ZERO)?;

        // A session reports the loss before others can take its locks.
        require!(matches!(self.handle, Handle::KeepAlive(_)) || !self.is_alive());

        members.respond(&mut call, &());
        require_eq!(members.expect_result(&task, Duration::ZERO)?, Ok(()));
        require!(!self.is_alive() && self.lost.is_done());
        members.expect_silence(self.ttl)
    }

    /// Drops the handles, which stops the renewals. A session also revokes its lease.
    fn release(self, members: &mut Members<'_>) -> Check {
        let is_session = matches!(self.handle, Handle::Session(_));
        drop(self);
        if is_session { expect_revocation(members) } else { Ok(()) }
    }
}
