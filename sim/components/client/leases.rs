//! A lease whose renewals are late, lost or rejected. The client must renew it in time, and never
//! claim that it is alive when it may have expired.

use std::time::Duration;

use norn_client::{Client, Error, LeaseKeepAlive, Session};
use norn_proto::etcdserverpb as pb;

use super::executor::Task;
use super::failures::DENIED;
use super::members::{Call, Members};
use crate::components::Check;

pub(super) const LEASE: i64 = 0x2a;
/// The client assumes this TTL until it learns the real one.
const ASSUMED_TTL: Duration = Duration::from_secs(10);
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(300);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const NANOSECOND: Duration = Duration::from_nanos(1);

enum Handle {
    Session(Session),
    KeepAlive(LeaseKeepAlive),
}

/// A grant or renewal that a member has confirmed.
#[derive(Clone, Copy)]
struct Confirmed {
    sent: Duration,
    latency: Duration,
    ttl: Duration,
}

/// The client's handle of the lease, and the model of what it knows.
struct Holder {
    handle: Handle,
    /// Ends when the handle reports the loss of the lease.
    lost: Task<()>,
    has_lapsed: bool,
    /// Whether the client had a connection when it began the last renewal.
    was_connected: bool,
    /// The last confirmed renewal.
    confirmed: Option<Confirmed>,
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
    let ttl = Duration::from_secs(*members.rng.pick(&[1, 6, 12]));
    let mut holder = if members.rng.chance_permille(500) {
        Holder::with_session(members, &client, ttl)?
    } else {
        Holder::with_keep_alive(members, &client)
    };

    let mut delay = Duration::ZERO;
    for _ in 0..members.rng.below(6) {
        let (mut call, sent) = holder.expect_renewals(members, delay)?;
        delay = Duration::ZERO;
        if members.rng.chance_permille(150) {
            members.finish(&call, 13, "internal");
            delay = RETRY_DELAY;
            continue;
        }

        holder.confirm_renewal(members, &mut call, sent, ttl)?;
        if sent + ttl / 3 <= members.now() {
            // The next renewal is already in flight.
            return holder.reject_renewal(members, Duration::ZERO);
        }
    }

    match members.rng.below(3) {
        _ if holder.confirmed.is_none() || !delay.is_zero() => {
            holder.reject_renewal(members, delay)
        }
        0 => holder.reject_renewal(members, delay),
        1 => holder.revoke(members, client),
        _ => holder.release(members),
    }
}

impl Holder {
    /// Starts a session, whose grant counts as the first confirmed renewal.
    fn with_session(members: &mut Members<'_>, client: &Client, ttl: Duration) -> Check<Holder> {
        let sent = members.now();
        let latency = ttl / 7 * members.rng.below(3) as u32;
        let session = start_session(members, client, ttl, latency)?;

        let watched = session.clone();
        let lost = members.executor.spawn(async move { watched.lost().await });
        Ok(Holder {
            handle: Handle::Session(session),
            lost,
            has_lapsed: false,
            was_connected: true,
            confirmed: Some(Confirmed { sent, latency, ttl }),
        })
    }

    /// Keeps a lease alive that was granted elsewhere, so the client does not know its TTL yet.
    fn with_keep_alive(members: &mut Members<'_>, client: &Client) -> Holder {
        let kept = client.keep_alive(LEASE);

        // Dropping another handle of the same lease must not stop the renewals.
        let other_client = client.clone();
        drop(other_client.keep_alive(LEASE));

        let watched = kept.clone();
        let lost = members.executor.spawn(async move { watched.lost().await });
        Holder {
            handle: Handle::KeepAlive(kept),
            lost,
            has_lapsed: false,
            was_connected: false,
            confirmed: None,
        }
    }

    /// The TTL counts from the sending of the renewal, less a margin for clock drift.
    fn valid_until(&self) -> Option<Duration> {
        self.confirmed.map(|Confirmed { sent, ttl, .. }| sent + ttl - ttl / 20)
    }

    fn is_alive(&self) -> bool {
        match &self.handle {
            Handle::Session(session) => session.is_alive(),
            Handle::KeepAlive(kept) => kept.is_alive(),
        }
    }

    /// Checks that the handle is alive exactly while the lease is valid, and has reported any
    /// lapse.
    fn check(&mut self, members: &mut Members<'_>) -> Check {
        members.settle()?;
        let is_valid = self.valid_until().map(|until| members.now() < until);
        self.has_lapsed |= is_valid == Some(false);

        require_eq!(self.is_alive(), is_valid == Some(true));
        require_eq!(self.lost.is_done(), self.has_lapsed);
        Ok(())
    }

    /// Lets all but an instant of `length` pass, and checks the handle around the lease's expiry.
    /// Returns the rest.
    fn wait(&mut self, members: &mut Members<'_>, length: Duration) -> Check<Duration> {
        let start = members.now();
        let end = members.now() + length;
        let expiry = self.valid_until().into_iter().flat_map(|until| [until - NANOSECOND, until]);
        for moment in expiry.filter(|moment| (start..end).contains(moment)) {
            members.expect_silence(moment - members.now())?;
            self.check(members)?;
        }
        Ok(end - members.now())
    }

    /// Demands a renewal after `delay`. Returns its call, and when it was sent.
    fn expect_renewal(
        &mut self,
        members: &mut Members<'_>,
        delay: Duration,
    ) -> Check<(Call, Duration)> {
        let rest = self.wait(members, delay)?;
        let mut call = members.expect_call("Lease/LeaseKeepAlive", rest)?;
        require_eq!(members.read::<pb::LeaseKeepAliveRequest>(&mut call)?.id, LEASE);
        require!(!call.is_request_complete);
        self.check(members)?;
        Ok((call, members.now()))
    }

    /// Leaves some renewals unanswered, so that they are hedged. Returns any one, and its time.
    fn expect_renewals(
        &mut self,
        members: &mut Members<'_>,
        delay: Duration,
    ) -> Check<(Call, Duration)> {
        let (due, ttl, hedge_delay) = match self.confirmed {
            None => (Duration::ZERO, ASSUMED_TTL, ASSUMED_TTL / 6),
            Some(Confirmed { sent, latency, ttl }) => {
                let hedge_delay = (latency * 3 / 2).clamp(ttl / 6, ttl / 3).max(HEDGE_DELAY_MIN);
                (sent + ttl / 3, ttl, hedge_delay)
            }
        };
        let delay = delay.max(due.saturating_sub(members.now()));
        let mut in_flight = vec![self.expect_renewal(members, delay)?];

        // The first renewal must not time out.
        while hedge_delay * (in_flight.len() as u32 + 1) < ttl && members.rng.chance_permille(550) {
            // A renewal that had to dial is hedged on the same connection.
            if self.was_connected {
                members.expect_failover();
            }
            self.was_connected = !self.was_connected;
            in_flight.push(self.expect_renewal(members, hedge_delay)?);
        }

        let latency = hedge_delay / 10 * members.rng.below(10) as u32;
        let rest = self.wait(members, latency)?;
        members.expect_silence(rest)?;
        self.check(members)?;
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
        ttl: Duration,
    ) -> Check {
        let renewed = self.await_renewal(members)?;
        let response =
            pb::LeaseKeepAliveResponse { header: None, id: LEASE, ttl: ttl.as_secs() as i64 };
        members.send(call, &response);
        self.confirmed = Some(Confirmed { sent, latency: members.now() - sent, ttl });

        // The client ends the stream, and does not cancel it.
        members.read_bytes(call)?;
        require!(call.is_request_complete);
        members.finish(call, 0, "");

        if let Some(renewed) = renewed {
            require_eq!(members.expect_result(&renewed, Duration::ZERO)?, Ok(ttl));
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
    fn reject_renewal(mut self, members: &mut Members<'_>, delay: Duration) -> Check {
        let (mut call, _) = self.expect_renewals(members, delay)?;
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

        members.expect_silence(ASSUMED_TTL)?;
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
        members.expect_silence(ASSUMED_TTL)
    }

    /// Drops the handles, which stops the renewals. A session also revokes its lease.
    fn release(self, members: &mut Members<'_>) -> Check {
        let is_session = matches!(self.handle, Handle::Session(_));
        drop(self);
        if is_session { expect_revocation(members) } else { Ok(()) }
    }
}
