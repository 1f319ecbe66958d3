//! Leases, their attached keys, and the leader's expiry timers.
//!
//! Grants, revocations and checkpoints come from the log, so every member knows the same leases and
//! keys. Only the leader runs timers. On promotion it restarts them with the full or checkpointed
//! TTL, plus one election timeout so that no lease expires early. It proposes a revocation for each
//! expired lease.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use norn_knobs::{Knob, sometimes};
use serde::{Deserialize, Serialize};

use crate::Time;

/// Longest time to live, in seconds, as in etcd: a longer one would overflow a clock in
/// nanoseconds.
pub(crate) const TTL_MAX: i64 = 9_000_000_000;
/// Maximum number of leases revoked per scan, as in etcd. It bounds bursts of revocations.
pub(crate) const EXPIRED_MAX: Knob<usize> = Knob::new(500, 4..=8);
/// Maximum number of expired leases that one scan adds to the backlog. It takes a few milliseconds.
const BACKLOG_STEP_MAX: Knob<usize> = Knob::new(20_000, 20..=40);
/// Number of leases from which a new leader spreads out simultaneous expiries.
const SPREAD_THRESHOLD: Knob<usize> = Knob::new(1000, 1..=4);
/// Expiries per second after a change of leader, as in etcd. Here it applies to each TTL by itself,
/// so that many leases of one TTL do not prolong those of another.
const SPREAD_PER_SECOND: Knob<usize> = Knob::new(750, 3..=8);
/// Interval between checkpoints of a lease. Leases that are not longer than this have none.
pub(crate) const CHECKPOINT_INTERVAL_MS: Knob<u64> = Knob::new(300_000, 500..=3_000);
/// Maximum number of checkpoints per proposal.
pub(crate) const CHECKPOINTS_MAX: Knob<usize> = Knob::new(1000, 1..=4);
/// A search for one attached key takes as long as a pass over about this many.
const KEYS_PASSED_PER_SEARCH: usize = 8;

/// Whether a successor could restart a lease's timer with less than its TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum CheckpointState {
    None,
    /// A checkpoint was proposed or applied.
    Set,
    /// This leader has proposed to reset it, and has not applied that yet.
    Resetting,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Lease {
    /// Time to live, in seconds.
    ttl: i64,
    /// Seconds left at the last checkpoint. 0 if there was none since the last renewal.
    remaining_ttl: i64,
    checkpoint: CheckpointState,
    /// Expiry time. `None` unless this member leads.
    expires: Option<Time>,
    /// The lease's key in `Lessor::due`, so that it can be removed without a search.
    /// `checkpoint_due` is the same for `Lessor::checkpoints_due`.
    due: Option<Time>,
    checkpoint_due: Option<Time>,
    /// Attached keys. Ascending, because revocation deletes them in this order on all members.
    keys: BTreeSet<Bytes>,
    /// Sum of the lengths of `keys`.
    key_bytes: usize,
}

impl Lease {
    /// The time with which a timer starts: that of the last checkpoint, or else the full TTL.
    fn remaining_ms(&self) -> u64 {
        let seconds = if self.remaining_ttl > 0 { self.remaining_ttl } else { self.ttl };
        seconds.unsigned_abs().saturating_mul(1000)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewError {
    NotFound,
    /// This member is not the leader, so it runs no timers.
    NotPrimary,
    /// The lease has expired and is being revoked.
    Expired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    /// Whole seconds left. May be 0 or less while the lease is being revoked.
    pub(crate) remaining: i64,
    pub granted: i64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Lessor {
    ttl_min: i64,
    leases: BTreeMap<i64, Lease>,
    /// Lease of each attached key: that of its last put.
    keys: BTreeMap<Bytes, i64>,
    is_primary: bool,
    /// Leases by expiry, while this member leads. A lease whose revocation was proposed is due
    /// again later.
    due: BTreeSet<(Time, i64)>,
    /// Expired leases that wait for their revocation to be proposed, by TTL and expiry. They are
    /// not in `due`.
    backlog: BTreeSet<(i64, Time, i64)>,
    /// Leases by the time of their next checkpoint. Each is listed at most once, however often it
    /// is renewed.
    checkpoints_due: BTreeSet<(Time, i64)>,
}

/// Reschedules a lease in `all` to the time `next`, or removes it for `None`. `listed_at` is the
/// lease's own record of its time in `all`.
fn schedule(
    all: &mut BTreeSet<(Time, i64)>,
    listed_at: &mut Option<Time>,
    id: i64,
    next: Option<Time>,
) {
    if let Some(old) = std::mem::replace(listed_at, next) {
        assert!(all.remove(&(old, id)), "lease {id} is not listed at {old:?}");
    }
    if let Some(next) = next {
        assert!(all.insert((next, id)), "lease {id} is listed twice at {next:?}");
    }
}

impl Lessor {
    /// Creates a lessor without leases. `ttl_min` is the shortest time to live, in seconds. Shorter
    /// leases are raised to it, so that they outlast a change of leader.
    pub fn new(ttl_min: i64) -> Lessor {
        Lessor {
            ttl_min,
            leases: BTreeMap::new(),
            keys: BTreeMap::new(),
            is_primary: false,
            due: BTreeSet::new(),
            backlog: BTreeSet::new(),
            checkpoints_due: BTreeSet::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.leases.len()
    }

    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    pub fn is_primary(&self) -> bool {
        self.is_primary
    }

    pub fn contains(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    /// Adds a lease, which must not exist yet. Returns its time to live in seconds: `ttl`, or more.
    pub fn grant(&mut self, id: i64, ttl: i64, now: Time) -> i64 {
        assert!(!self.contains(id), "lease {id} is granted twice");

        let ttl = ttl.max(self.ttl_min);
        // A remaining TTL of 0 means no checkpoint.
        self.restore(id, ttl, 0);
        if self.is_primary {
            self.start_timer(id, now);
        }
        ttl
    }

    /// Adds a lease as it was stored.
    pub fn restore(&mut self, id: i64, ttl: i64, remaining_ttl: i64) {
        let lease = Lease {
            ttl: ttl.max(self.ttl_min),
            remaining_ttl,
            checkpoint: if remaining_ttl > 0 {
                CheckpointState::Set
            } else {
                CheckpointState::None
            },
            expires: None,
            due: None,
            checkpoint_due: None,
            keys: BTreeSet::new(),
            key_bytes: 0,
        };

        self.leases.insert(id, lease);
    }

    /// Keys attached to a lease, in byte order. `None` if there is no such lease. Keys stay
    /// attached until they are deleted.
    pub fn keys_of(&self, id: i64) -> Option<&BTreeSet<Bytes>> {
        self.leases.get(&id).map(|lease| &lease.keys)
    }

    /// The number and the total length of the keys that are attached to a lease.
    pub(crate) fn key_sizes(&self, id: i64) -> (usize, usize) {
        self.leases.get(&id).map_or((0, 0), |lease| (lease.keys.len(), lease.key_bytes))
    }

    /// Removes a lease, and returns the keys that were attached to it, in byte order. `None` if
    /// there is no such lease.
    pub fn remove(&mut self, id: i64) -> Option<Vec<Bytes>> {
        let mut lease = self.leases.remove(&id)?;

        if lease.keys.len() * KEYS_PASSED_PER_SEARCH >= self.keys.len() {
            self.keys.retain(|_, other| *other != id);
        } else {
            for key in &lease.keys {
                self.keys.remove(key);
            }
        }

        if let Some(expires) = lease.expires {
            self.backlog.remove(&(lease.ttl, expires, id));
        }
        schedule(&mut self.due, &mut lease.due, id, None);
        schedule(&mut self.checkpoints_due, &mut lease.checkpoint_due, id, None);

        Some(lease.keys.into_iter().collect())
    }

    /// Attaches a key to the lease of its last put, and detaches it from its old lease. With
    /// `lease` 0, the key has no lease from now on.
    pub(crate) fn attach(&mut self, key: &Bytes, lease: i64) {
        self.detach(key);

        if lease != 0
            && let Some(entry) = self.leases.get_mut(&lease)
        {
            // Copy the key: it is a slice of a larger buffer, which a clone would keep alive for as
            // long as the lease lives.
            let key = Bytes::copy_from_slice(key);
            entry.keys.insert(key.clone());
            entry.key_bytes += key.len();

            let other = self.keys.insert(key.clone(), lease);
            assert!(other.is_none(), "{} has two leases: {other:?}, {lease}", key.escape_ascii());
        }
    }

    /// Attached keys and their leases, in byte order.
    pub(crate) fn attached(&self, from: Bound<Bytes>) -> impl Iterator<Item = (&Bytes, i64)> {
        self.keys.range((from, Bound::Unbounded)).map(|(key, lease)| (key, *lease))
    }

    /// Detaches all keys from their leases.
    pub(crate) fn detach_all(&mut self) {
        self.keys.clear();
        for lease in self.leases.values_mut() {
            lease.keys = BTreeSet::new();
            lease.key_bytes = 0;
        }
    }

    pub(crate) fn detach(&mut self, key: &[u8]) {
        if self.keys.is_empty() {
            return;
        }

        if let Some(old) = self.keys.remove(key)
            && let Some(lease) = self.leases.get_mut(&old)
        {
            assert!(
                lease.keys.remove(key),
                "{} is not attached to lease {old}",
                key.escape_ascii()
            );
            lease.key_bytes -= key.len();
        }
    }

    /// Starts all timers, because this member is now the leader. Each lease is extended by
    /// `extend_ms`.
    pub(crate) fn promote(&mut self, now: Time, extend_ms: u64) {
        self.stop_timers();
        self.is_primary = true;

        let mut order: Vec<(u64, i64)> =
            self.leases.iter().map(|(id, lease)| (lease.remaining_ms(), *id)).collect();
        order.sort_unstable();

        // Leases that would expire in the same second are spread over the following seconds.
        let must_spread = order.len() >= SPREAD_THRESHOLD.get();
        let mut group_second = 0;
        let mut assigned_second = 0;
        let mut assigned_count = 0;

        for (mut left_ms, id) in order {
            if must_spread {
                let own_second = left_ms / 1000;
                if own_second > group_second {
                    group_second = own_second;
                    assigned_second = own_second;
                    assigned_count = 0;
                }
                if assigned_count == SPREAD_PER_SECOND.get() {
                    assigned_second += 1;
                    assigned_count = 0;
                }
                assigned_count += 1;
                left_ms = left_ms.max(assigned_second * 1000);
            }

            let expires = now + left_ms + extend_ms;
            self.set_expiry(id, expires, now);
        }

        let timers = self.due.len();
        let leases = self.leases.len();
        assert!(timers == leases, "{timers} timers for {leases} leases on the leader");
    }

    pub(crate) fn demote(&mut self) {
        self.is_primary = false;
        self.stop_timers();
    }

    fn stop_timers(&mut self) {
        self.due.clear();
        self.backlog.clear();
        self.checkpoints_due.clear();

        for lease in self.leases.values_mut() {
            lease.expires = None;
            lease.due = None;
            lease.checkpoint_due = None;
            if lease.checkpoint == CheckpointState::Resetting {
                sometimes!("leadership is lost during the reset of a lease checkpoint");
                lease.checkpoint = CheckpointState::Set;
            }
        }
    }

    /// Restarts a lease's timer. Returns the full TTL in seconds, and whether a checkpoint must be
    /// reset through the log before the renewal is acknowledged.
    pub fn renew(&mut self, id: i64, now: Time) -> Result<(i64, bool), RenewError> {
        if !self.is_primary {
            return Err(RenewError::NotPrimary);
        }
        let lease = self.leases.get_mut(&id).ok_or(RenewError::NotFound)?;
        if lease.expires.is_some_and(|expires| expires <= now) {
            return Err(RenewError::Expired);
        }

        let has_checkpoint = lease.checkpoint != CheckpointState::None;
        if has_checkpoint {
            lease.checkpoint = CheckpointState::Resetting;
        }

        lease.remaining_ttl = 0;
        let ttl = lease.ttl;
        self.start_timer(id, now);
        Ok((ttl, has_checkpoint))
    }

    /// Whether the reset of a checkpoint was proposed, and is not applied yet.
    pub(crate) fn is_resetting(&self, id: i64) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.checkpoint == CheckpointState::Resetting)
    }

    /// A lease's remaining and granted seconds. A member without timers reports the full TTL.
    pub fn time_left(&self, id: i64, now: Time) -> Option<LeaseTime> {
        let lease = self.leases.get(&id)?;
        let remaining = match lease.expires {
            // The clock counts whole milliseconds, and part of the current one has passed. So a
            // lease never has its full TTL left, as in etcd.
            Some(expires) if expires >= now => {
                (expires.since(now).saturating_sub(1) / 1000).cast_signed()
            }
            Some(expires) => -((now.since(expires) / 1000).cast_signed()),
            None => lease.ttl,
        };
        Some(LeaseTime { remaining, granted: lease.ttl })
    }

    /// Ids of all leases: on the leader by time left, elsewhere by id.
    pub fn ids(&self) -> Vec<i64> {
        let mut leases: Vec<_> =
            self.leases.iter().map(|(id, lease)| (lease.expires, *id)).collect();
        if self.is_primary {
            leases.sort_unstable();
        }

        leases.into_iter().map(|(_, id)| id).collect()
    }

    /// Calls `add` with a name and a description for each lease and attached key, so that two
    /// states can be compared. `checkpoints` has the stored remaining TTL of each lease.
    pub(crate) fn rows(
        &self,
        checkpoints: &BTreeMap<i64, i64>,
        add: &mut dyn FnMut(String, String),
    ) {
        // The ignored fields are a setting of this member, and the timers of a leader.
        let Lessor {
            leases,
            keys,
            ttl_min: _,
            is_primary: _,
            due: _,
            backlog: _,
            checkpoints_due: _,
        } = self;

        for (id, lease) in leases {
            let Lease {
                ttl,
                remaining_ttl,
                checkpoint,
                keys,
                key_bytes,
                expires: _,
                due: _,
                checkpoint_due: _,
            } = lease;
            if *remaining_ttl > 0 && *checkpoint == CheckpointState::None {
                add(format!("lease {id}, checkpoint"), "a renewal would not reset it".to_owned());
            }

            // A leader clears a checkpoint in memory before the entry that does so is applied.
            // Until then the row shows the stored value, as on the other members.
            let is_renewed = *remaining_ttl == 0 && *checkpoint != CheckpointState::None;
            let remaining = match checkpoints.get(id) {
                Some(stored) if is_renewed => stored,
                _ => remaining_ttl,
            };
            add(format!("lease {id}"), format!("{remaining} of {ttl} s"));
            add(format!("lease {id}, keys"), format!("{keys:?}, {key_bytes} bytes"));
        }

        for (key, id) in keys {
            add(format!("lease of {key:?}"), id.to_string());
        }
    }

    /// When the next lease expires.
    pub fn next_due(&self) -> Option<Time> {
        let waiting = self.backlog.iter().map(|(_, time, _)| *time);
        waiting.chain(self.due.first().map(|(time, _)| *time)).min()
    }

    /// Whether the last scan left expired leases for the next.
    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Whether a lease has expired. Only the leader knows.
    pub fn is_expired(&self, id: i64, now: Time) -> bool {
        let expires = self.leases.get(&id).and_then(|lease| lease.expires);
        expires.is_some_and(|expires| expires <= now)
    }

    /// Leases whose revocation must be proposed, at most `EXPIRED_MAX`. They stay here until the
    /// revocation is applied. Each is due again `retry_ms` later, in case its revocation gets lost.
    pub(crate) fn take_expired(&mut self, now: Time, retry_ms: u64) -> Vec<i64> {
        assert!(
            self.is_primary || self.due.is_empty(),
            "{} timers run on a follower",
            self.due.len()
        );

        // Move the leases that are due to the backlog.
        let due = self.due.iter().take_while(|(time, _)| *time <= now);
        let due: Vec<i64> = due.take(BACKLOG_STEP_MAX.get()).map(|(_, id)| *id).collect();
        for id in due {
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            schedule(&mut self.due, &mut lease.due, id, None);
            self.backlog.insert((lease.ttl, lease.expires.unwrap_or(now), id));
        }

        let expired = self.take_from_backlog();
        for id in &expired {
            if let Some(lease) = self.leases.get_mut(id) {
                let has_expired = lease.expires.is_some_and(|expires| expires <= now);
                debug_assert!(has_expired, "lease {id} is revoked before {:?}", lease.expires);

                schedule(&mut self.due, &mut lease.due, *id, Some(now + retry_ms));
            }
        }
        expired
    }

    /// Takes up to `EXPIRED_MAX` leases in such a way that a mass expiry does not delay other
    /// leases. The TTLs take turns. One round takes the lease of each TTL that expired first, and
    /// the next round the lease that expired last.
    fn take_from_backlog(&mut self) -> Vec<i64> {
        // The backlog is ordered by TTL, expiry and id, so this is the lower bound of one TTL.
        let first_of = |ttl: i64| (ttl, Time::default(), i64::MIN);
        let mut taken = Vec::new();
        let mut from_ttl = i64::MIN;
        let mut takes_oldest = true;

        while taken.len() < EXPIRED_MAX.get() && !self.backlog.is_empty() {
            let Some(&oldest) = self.backlog.range(first_of(from_ttl)..).next() else {
                // This round has passed the highest TTL, so start the next.
                from_ttl = i64::MIN;
                takes_oldest = !takes_oldest;
                continue;
            };
            let (ttl, _, _) = oldest;
            from_ttl = ttl.saturating_add(1);

            let chosen = if takes_oldest {
                oldest
            } else {
                let mut of_ttl = self.backlog.range(oldest..first_of(from_ttl).max(oldest));
                of_ttl.next_back().copied().unwrap_or(oldest)
            };
            self.backlog.remove(&chosen);
            let (_, _, id) = chosen;
            taken.push(id);
        }
        taken
    }

    /// Leases whose checkpoint is due, with the seconds that they have left, at most
    /// `CHECKPOINTS_MAX`. Marks them as checkpointed, and schedules their next checkpoints.
    pub(crate) fn take_checkpoints(&mut self, now: Time) -> Vec<(i64, i64)> {
        let count = self.checkpoints_due.len();
        assert!(
            self.is_primary || count == 0,
            "{count} checkpoints on a member that does not lead"
        );

        let due = self.checkpoints_due.iter().take_while(|(time, _)| *time <= now);
        let due: Vec<i64> = due.take(CHECKPOINTS_MAX.get()).map(|(_, id)| *id).collect();

        let mut taken = Vec::new();
        for id in due {
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            let left_ms = lease.expires.map_or(0, |expires| expires.since(now));
            let next = (left_ms > CHECKPOINT_INTERVAL_MS.get())
                .then_some(now + CHECKPOINT_INTERVAL_MS.get());
            schedule(&mut self.checkpoints_due, &mut lease.checkpoint_due, id, next);

            // Propose no checkpoint while a reset is pending. Applying the reset would mark the
            // lease as having no checkpoint, although this one would still follow.
            if lease.checkpoint != CheckpointState::Resetting {
                lease.checkpoint = CheckpointState::Set;
                taken.push((id, left_ms.div_ceil(1000).cast_signed()));
            }
        }
        taken
    }

    /// Applies a checkpoint from the log. Returns the granted and the remaining seconds, to be
    /// stored. A `remaining_ttl` of 0 is a reset. `None` if the lease does not exist.
    pub(crate) fn checkpoint(
        &mut self,
        id: i64,
        remaining_ttl: i64,
        now: Time,
    ) -> Option<(i64, i64)> {
        let lease = self.leases.get_mut(&id)?;
        lease.remaining_ttl = remaining_ttl;
        lease.checkpoint = match (lease.checkpoint, remaining_ttl) {
            // This checkpoint precedes the proposed reset, which is still awaited.
            (CheckpointState::Resetting, 1..) => {
                sometimes!("a lease checkpoint is applied before a proposed reset");
                CheckpointState::Resetting
            }
            (_, 1..) => CheckpointState::Set,
            // This reset is a repeated one, and the leader may have proposed a newer checkpoint.
            (CheckpointState::Set, _) if self.is_primary => CheckpointState::Set,
            _ => CheckpointState::None,
        };

        let stored = (lease.ttl, remaining_ttl);
        if self.is_primary && remaining_ttl > 0 {
            let due = Some(now + CHECKPOINT_INTERVAL_MS.get());
            schedule(&mut self.checkpoints_due, &mut lease.checkpoint_due, id, due);
        }
        Some(stored)
    }

    fn start_timer(&mut self, id: i64, now: Time) {
        assert!(self.is_primary, "lease {id} gets a timer on a member that does not lead");
        let Some(lease) = self.leases.get(&id) else { return };
        let expires = now + lease.remaining_ms();
        assert!(expires > now, "lease {id} expires before it can be renewed: {lease:?}");
        self.set_expiry(id, expires, now);
    }

    /// Schedules a lease's expiry, and its next checkpoint if it lives long enough for one.
    fn set_expiry(&mut self, id: i64, expires: Time, now: Time) {
        debug_assert!(self.is_primary, "lease {id} gets an expiry on a member that does not lead");

        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.expires = Some(expires);
        schedule(&mut self.due, &mut lease.due, id, Some(expires));
        if expires.since(now) > CHECKPOINT_INTERVAL_MS.get() {
            let due = Some(now + CHECKPOINT_INTERVAL_MS.get());
            schedule(&mut self.checkpoints_due, &mut lease.checkpoint_due, id, due);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    #[test]
    fn a_leased_key_does_not_keep_its_request_in_memory() {
        let mut lessor = Lessor::new(2);
        lessor.grant(1, 10, Time::default());

        let request = Bytes::from(vec![b'k'; 1_000]);
        lessor.attach(&request.slice(..10), 1);
        assert_eq!(lessor.keys_of(1).into_iter().flatten().count(), 1);
        assert!(request.is_unique());
    }

    #[test]
    fn short_leases_are_raised_and_expire_only_on_the_leader() {
        let mut lessor = Lessor::new(2);
        let start = Time::from_ms(1000);
        assert_eq!(lessor.grant(1, 0, start), 2);

        assert!(lessor.take_expired(start + 1_000_000, 7000).is_empty());

        lessor.promote(start, 1000);
        assert!(lessor.take_expired(start + 2999, 7000).is_empty());
        assert_eq!(lessor.take_expired(start + 3000, 7000), [1]);
        assert!(lessor.take_expired(start + 3001, 7000).is_empty(), "returned only once");
        assert_eq!(lessor.take_expired(start + 10_000, 7000), [1], "and again when it got lost");
        assert_eq!(lessor.renew(1, start + 3500), Err(RenewError::Expired));
    }

    #[test]
    fn renewal_restarts_the_timer() {
        let mut lessor = Lessor::new(2);
        let start = Time::from_ms(0);
        lessor.promote(start, 0);
        lessor.grant(5, 10, start);

        assert_eq!(lessor.time_left(5, start), Some(LeaseTime { remaining: 9, granted: 10 }));

        assert_eq!(lessor.renew(5, start + 9000), Ok((10, false)));
        let left = lessor.time_left(5, start + 9500).unwrap();
        assert_eq!(left, LeaseTime { remaining: 9, granted: 10 });
        assert!(lessor.take_expired(start + 18_999, 7000).is_empty());
        assert_eq!(lessor.take_expired(start + 19_000, 7000), [5]);

        lessor.demote();
        assert_eq!(lessor.renew(5, start), Err(RenewError::NotPrimary));
    }

    #[test]
    fn key_is_attached_to_the_lease_of_its_last_put() {
        let mut lessor = Lessor::new(2);
        let now = Time::from_ms(0);
        lessor.grant(1, 10, now);
        lessor.grant(2, 10, now);
        for name in ["c", "a", "b"] {
            lessor.attach(&key(name), 1);
        }

        lessor.attach(&key("b"), 2);
        lessor.detach(b"c");

        assert_eq!(lessor.keys_of(1), Some(&BTreeSet::from([key("a")])));
        assert_eq!(lessor.keys_of(2), Some(&BTreeSet::from([key("b")])));

        lessor.remove(2);
        assert!(lessor.keys_of(2).is_none());

        lessor.attach(&key("b"), 0);
        assert_eq!(lessor.keys_of(1).unwrap().len(), 1);
    }

    #[test]
    fn new_leader_spreads_simultaneous_expiries() {
        let mut lessor = Lessor::new(2);
        let now = Time::from_ms(0);
        for id in 1..=2000 {
            lessor.grant(id, 10, now);
        }

        lessor.promote(now, 0);
        let due = |ms| lessor.due.iter().filter(|(time, _)| time.ms <= ms).count();
        assert_eq!((due(9_999), due(10_000), due(11_000), due(12_000)), (0, 750, 1500, 2000));
    }

    #[test]
    fn mass_expiry_does_not_delay_other_leases() {
        let mut lessor = Lessor::new(2);
        let now = Time::from_ms(0);
        lessor.promote(now, 0);
        for id in 1..=10_000 {
            lessor.grant(id, 10, now + id.cast_unsigned() / 10);
        }

        // One lease with another TTL expires among them, and one with the same TTL after them.
        lessor.grant(-1, 2, now + 8_500);
        lessor.grant(-2, 10, now + 1_500);

        let first = lessor.take_expired(now + 12_000, 7000);
        assert!([1, -1, -2].iter().all(|id| first.contains(id)), "{first:?}");

        lessor.remove(5_000);
        let mut count = first.len();
        while lessor.has_backlog() {
            count += lessor.take_expired(now + 12_000, 7000).len();
        }
        assert_eq!(count, 10_001);
    }

    #[test]
    fn spreading_does_not_prolong_leases_of_another_ttl() {
        let mut lessor = Lessor::new(2);
        let now = Time::from_ms(0);
        for id in 1..=10_000 {
            lessor.grant(id, 10, now);
        }

        lessor.grant(-1, 11, now);
        lessor.promote(now, 0);
        assert!(lessor.is_expired(-1, now + 11_000));
    }

    /// A lease is scheduled exactly once, whatever happens to it, and not at all after its removal.
    #[test]
    fn a_lease_is_due_once_however_often_it_is_renewed() {
        let mut lessor = Lessor::new(2);
        let now = Time::from_ms(0);
        lessor.promote(now, 0);
        for id in [1, 2] {
            lessor.grant(id, 1000, now);
        }

        for ms in 0..500 {
            lessor.renew(1, now + ms).unwrap();
        }

        lessor.checkpoint(2, 900, now + 500);
        assert_eq!(lessor.take_expired(now + 2_000_000, 7000), [2, 1]);
        assert_eq!((lessor.due.len(), lessor.checkpoints_due.len()), (2, 2));

        lessor.remove(1);
        assert_eq!((lessor.due.len(), lessor.checkpoints_due.len()), (1, 1));
        lessor.remove(2);
        assert!(lessor.due.is_empty() && lessor.checkpoints_due.is_empty());
    }

    #[test]
    fn checkpointed_time_survives_a_change_of_leader() {
        let mut lessor = Lessor::new(2);
        let now = Time::from_ms(0);
        lessor.promote(now, 0);
        lessor.grant(1, 1000, now);

        let later = now + CHECKPOINT_INTERVAL_MS.get();
        assert_eq!(lessor.take_checkpoints(later), [(1, 700)]);
        lessor.checkpoint(1, 700, later);

        lessor.demote();
        lessor.promote(later, 0);
        assert_eq!(lessor.time_left(1, later).unwrap().remaining, 699);
        assert_eq!(lessor.renew(1, later), Ok((1000, true)));
    }

    #[test]
    fn removal_detaches_only_the_keys_of_its_lease() {
        // The first lease has half of all keys, or a hundredth.
        for interval in [2, 100] {
            let mut lessor = Lessor::new(1);
            lessor.grant(1, 10, Time::default());
            lessor.grant(2, 10, Time::default());

            let key = |number: i64| Bytes::from(format!("{number:03}"));
            let lease_of = |number: i64| if number % interval == 0 { 1 } else { 2 };
            for number in 0..300 {
                lessor.attach(&key(number), lease_of(number));
            }
            let keys_of = |id| (0..300).filter(move |number| lease_of(*number) == id).map(key);

            assert_eq!(lessor.remove(1), Some(keys_of(1).collect()));
            assert!(lessor.attached(Bound::Unbounded).map(|(key, _)| key.clone()).eq(keys_of(2)));
            assert_eq!(lessor.remove(1), None);
        }
    }
}
