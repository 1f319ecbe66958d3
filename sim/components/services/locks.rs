//! Sessions contend for one lock or election, at the member or through the proxy. Once their calls
//! have settled, the owner of the oldest key must hold it, and nobody else.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::{JoinHandle, spawn_local};
use madsim::time::{sleep, timeout};
use norn_harness::rng::Rng;
use norn_node::Method;
use norn_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use prost::Message as _;

use super::{Check, SETTLING_TIME, Setup, call, describe};
use crate::cluster_tier::channel::{Channel, Responses, Rpc, decode};

const SESSIONS: usize = 4;
const STEPS: usize = 12;
/// Longer than an episode, so no lease expires.
const TTL_S: i64 = 10_000;

/// What the sessions share.
#[derive(Default)]
struct Queue {
    is_election: bool,
    leases: Cell<i64>,
    /// The lease of the session that believes that it holds the lock, and its key.
    holder: RefCell<Option<(i64, election::LeaderKey)>>,
    /// Whether a session has released the lock, so that the others need more time to settle.
    has_released: Cell<bool>,
}

struct Session {
    queue: Rc<Queue>,
    channel: Channel,
    name: Bytes,
    /// The lease with which it waits or holds. 0: it does neither.
    lease: Cell<i64>,
}

/// A stream of `Observe`.
struct Observer {
    responses: Responses,
    /// The revision and the value of the last leader that it has reported.
    last: Option<(i64, Bytes)>,
}

impl Session {
    fn holds(&self) -> bool {
        self.queue.holder.borrow().as_ref().is_some_and(|(lease, _)| *lease == self.lease.get())
    }

    /// A new lease for each acquisition, so that a waiter that misses the deletion of one key is
    /// not woken by that of the next.
    async fn grant(&self) -> Check<i64> {
        let id = self.queue.leases.get() + 1;
        self.queue.leases.set(id);

        let request = pb::LeaseGrantRequest { id, ttl: TTL_S };
        call::<()>(&self.channel, Method::LeaseGrant, &request).await?;
        Ok(id)
    }

    async fn acquire(&self, lease: i64) -> Check {
        let name = self.name.clone();
        let channel = &self.channel;
        let key = if self.queue.is_election {
            let request = election::CampaignRequest { name, lease, value: "elected".into() };
            let won = channel.request::<election::CampaignResponse>(Rpc::CAMPAIGN, &request);
            won.await.map_err(describe)?.leader.unwrap_or_default()
        } else {
            let request = lock::LockRequest { name: name.clone(), lease };
            let taken = channel.request::<lock::LockResponse>(Rpc::LOCK, &request);
            let key = taken.await.map_err(describe)?.key;
            election::LeaderKey { name, key, rev: 0, lease }
        };

        require_eq!((&key.name, lease), (&self.name, self.lease.get()));
        require_eq!(key.key, [&self.name[..], format!("/{lease:x}").as_bytes()].concat());

        // This is mutual exclusion: no other session may believe that it holds the lock.
        let previous_holder = self.queue.holder.replace(Some((lease, key)));
        require_eq!(previous_holder, None);
        Ok(())
    }

    async fn release(&self, by_revoking: bool) -> Check {
        let (id, leader) = self.queue.holder.take().ok_or("nothing to release")?;
        self.lease.set(0);
        self.queue.has_released.set(true);

        if by_revoking {
            call(&self.channel, Method::LeaseRevoke, &pb::LeaseRevokeRequest { id }).await
        } else if self.queue.is_election {
            let request = election::ResignRequest { leader: Some(leader) };
            self.channel.request(Rpc::RESIGN, &request).await.map_err(describe)
        } else {
            let request = lock::UnlockRequest { key: leader.key };
            self.channel.request(Rpc::UNLOCK, &request).await.map_err(describe)
        }
    }

    /// Acquires the lock `rounds` times. It releases it in between, and perhaps at the end.
    async fn contend(self: Rc<Self>, rounds: u64, mut rng: Rng) -> Check {
        let mut leases = Vec::new();
        for _ in 0..rounds {
            leases.push(self.grant().await?);
        }

        for lease in leases {
            if self.holds() {
                self.release(rng.chance_permille(200)).await?;
            }

            sleep(Duration::from_micros(rng.below(1_000))).await;
            self.lease.set(lease);
            self.acquire(lease).await?;

            if self.queue.is_election && rng.chance_permille(500) {
                let leader = self.queue.holder.borrow().clone().map(|(_, key)| key);
                let request = election::ProclaimRequest { leader, value: "proclaimed".into() };
                self.channel.request::<()>(Rpc::PROCLAIM, &request).await.map_err(describe)?;
            }
        }

        if self.holds() && (rounds == 0 || rng.chance_permille(600)) {
            self.release(rng.chance_permille(200)).await?;
        }
        Ok(())
    }
}

pub(super) async fn run(mut setup: Setup) -> Check {
    let queue = Rc::new(Queue { is_election: setup.rng.chance_permille(500), ..Queue::default() });
    let sessions: [_; SESSIONS] = std::array::from_fn(|_| {
        let (channel, name) = if setup.rng.chance_permille(300) {
            (setup.proxy.clone(), "q".into())
        } else {
            (setup.member.clone(), setup.stored_key("q"))
        };
        Rc::new(Session { queue: Rc::clone(&queue), channel, name, lease: Cell::new(0) })
    });

    let mut tasks: [Option<JoinHandle<Check>>; SESSIONS] = Default::default();
    let mut observer = None;
    let mut expired = Vec::new();

    for _ in 0..STEPS {
        if !setup.keeps_next_step() {
            continue;
        }

        let index = setup.rng.below(SESSIONS as u64) as usize;
        let session = &sessions[index];
        let draw = setup.rng.below(10);
        let note = |setup: &Setup, step| {
            setup.note(format!("session {index}, lease {}: {step}", session.lease.get()));
        };

        match draw {
            // A waiter that cancels its call leaves the queue.
            0 | 1 if tasks[index].is_some() => {
                note(&setup, "cancels its call");
                if let Some(task) = tasks[index].take() {
                    task.abort();
                }
                session.lease.set(0);
            }
            // So does one whose lease is revoked, although its call stays in flight. A campaign
            // would succeed then, as in etcd.
            2 | 3 if tasks[index].is_some() && !queue.is_election => {
                note(&setup, "loses its lease");
                let revoke = pb::LeaseRevokeRequest { id: session.lease.take() };
                call::<()>(&setup.member, Method::LeaseRevoke, &revoke).await?;
                expired.extend(tasks[index].take());
            }
            _ => {
                note(&setup, "it and other idle sessions may contend");
                if queue.is_election && (observer.is_none() || draw == 9) {
                    let request = election::LeaderRequest { name: session.name.clone() };
                    let request = request.encode_to_vec().into();
                    let responses = session.channel.stream(Rpc::OBSERVE, request, None);
                    observer = Some(Observer { responses, last: None });
                }

                for (session, task) in sessions.iter().zip(&mut tasks) {
                    if task.is_none() && setup.rng.chance_permille(700) {
                        let rounds = setup.rng.below(5);
                        let rng = setup.rng.fork(1);
                        *task = Some(spawn_local(Rc::clone(session).contend(rounds, rng)));
                    }
                }
            }
        }

        // Each release lets another session proceed, which may release in turn.
        sleep(SETTLING_TIME).await;
        while queue.has_released.take() {
            sleep(SETTLING_TIME).await;
        }

        for task in &mut tasks {
            if let Some(task) = task.take_if(|task| task.is_finished()) {
                task.await.expect("it was not aborted")?;
            }
        }

        for task in expired.extract_if(.., |task| task.is_finished()).collect::<Vec<_>>() {
            let failure = task.await.expect("it was not aborted").err();
            require_eq!(failure.as_deref(), Some(r#"Status("mutex: session is expired")"#));
        }

        require!(expired.is_empty() || queue.holder.borrow().is_some());
        check_queue(&setup, &sessions, observer.as_mut()).await?;
    }
    Ok(())
}

/// Checks that the queue has one key for each session that waits or holds, and that the holder,
/// `Leader` and the observer all agree on its oldest key.
async fn check_queue(
    setup: &Setup,
    sessions: &[Rc<Session>],
    observer: Option<&mut Observer>,
) -> Check {
    let key = setup.stored_key("q/");
    let range_end = setup.stored_key("q0");
    let request = pb::RangeRequest { key, range_end, ..Default::default() };
    let mut keys = call::<pb::RangeResponse>(&setup.member, Method::Range, &request).await?.kvs;
    keys.sort_by_key(|kv| kv.lease);

    let mut leases: Vec<i64> = sessions.iter().map(|session| session.lease.get()).collect();
    leases.retain(|lease| *lease != 0);
    leases.sort_unstable();
    require_eq!(keys.iter().map(|kv| kv.lease).collect::<Vec<_>>(), leases);

    let first = keys.iter().min_by_key(|kv| kv.create_revision);
    let session = &sessions[0];
    let holder = session.queue.holder.borrow().as_ref().map(|(lease, _)| *lease);
    require_eq!(holder, first.map(|kv| kv.lease));

    let first = first.map(|kv| (kv.mod_revision, kv.value.clone()));
    let revision_and_value =
        |response: election::LeaderResponse| response.kv.map(|kv| (kv.mod_revision, kv.value));
    let request = election::LeaderRequest { name: session.name.clone() };
    let leader = session.channel.request(Rpc::LEADER, &request).await.ok();
    require_eq!(leader.and_then(revision_and_value), first);

    if let Some(Observer { responses, last }) = observer {
        while let Ok(response) = timeout(SETTLING_TIME, responses.recv()).await {
            let body = response.map_err(describe)?.ok_or("Observe has ended")?;
            *last = revision_and_value(decode(body));
        }
        require!(first.is_none() || *last == first);
    }
    Ok(())
}
