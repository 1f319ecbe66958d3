//! Follows a cluster, and appends its history to an archive.
//!
//! A *session* lasts until its watch fails. It begins with a comparison of the cluster and the log
//! (`resume`), and then runs these concurrently:
//!
//! ```text
//!   capture ──> buffer ──> auth ──> writer ──> segments
//!   snapshots ───────────────────────────────> chunks, then a manifest
//! ```
//!
//! When the watch ends, the writer drains the buffer, and the next session begins. When another
//! instance has created the next segment, this one stands by. Three tasks outlive all sessions:
//! `housekeeping` deletes and merges, `monitor` checks that the store can restore, and `endpoints`
//! that they all serve one cluster.

mod auth;
mod buffer;
mod capture;
mod clock;
mod context;
mod endpoints;
mod housekeeping;
mod lineage;
mod monitor;
mod options;
mod resume;
mod snapshots;
mod standby;
mod writer;

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Either, select, select_all};

use self::buffer::Buffer;
use self::capture::Interruption;
use self::context::{BACKOFF_MAX, Context, Session, random_id};
pub use self::options::{FollowOptions, FollowerStatus};
use self::resume::{LogEnd, Start};
use self::writer::Displaced;
use crate::archive::Archive;
use crate::error::Error;
use crate::ports::{Cluster, Level};
use crate::sync::{Backoff, Shared, unless};

/// A session that lasted this long resets the backoff.
const STABLE_SESSION: Duration = Duration::from_secs(5);
/// The follower retries without limit, and counts each failure, so one operation gives up early.
const STORE_RETRY_TIME: Duration = Duration::from_secs(1);

/// Continuously saves a cluster's history.
pub struct Follower {
    cx: Context,
    is_stopping: Shared<bool>,
}

impl Follower {
    /// Creates a follower, which does nothing until it is run.
    pub fn new(mut archive: Archive, cluster: Rc<dyn Cluster>, options: FollowOptions) -> Follower {
        let writer_id = random_id(&*archive.host);
        archive.retry_time = STORE_RETRY_TIME;
        let cx = Context {
            archive,
            cluster,
            options,
            writer_id,
            status: Default::default(),
            schedule: Default::default(),
            clock: Default::default(),
            conditions: Default::default(),
            stall_timeout: Default::default(),
            is_check_due: Shared::new(false),
            has_upload_failed: false.into(),
            space_refusals: Shared::new(0),
            mixed_endpoints: None.into(),
            is_log_replaced: Shared::new(false),
        };
        Follower { cx, is_stopping: Shared::new(false) }
    }

    /// The current state.
    pub fn status(&self) -> FollowerStatus {
        self.cx.status()
    }

    /// Makes [`Follower::run`] save the buffered changes and return.
    pub fn stop(&self) {
        self.is_stopping.update(|is_stopping| *is_stopping = true);
    }

    /// Follows the cluster until it is stopped. Failures of the cluster and the store are retried
    /// without limit. Dropping the future is as safe as a crash.
    ///
    /// # Errors
    /// The archive has another key, or a newer format.
    pub async fn run(&self) -> Result<(), Error> {
        let (result, ..) = select_all([
            self.run_sessions().boxed_local(),
            housekeeping::run(&self.cx).map(|never| match never {}).boxed_local(),
            endpoints::run(&self.cx).map(|never| match never {}).boxed_local(),
            monitor::run(&self.cx).map(|never| match never {}).boxed_local(),
        ])
        .await;
        result
    }

    async fn run_sessions(&self) -> Result<(), Error> {
        let cx = &self.cx;
        let host = self.cx.host();
        let mut backoff = Backoff::up_to(BACKOFF_MAX);
        let mut known: Option<LogEnd> = None;
        while !*self.is_stopping.read() {
            let start = resume::start(cx, known.as_ref()).boxed_local();
            match unless(self.stopped(), start).await {
                None => break,
                Some(Ok(start)) => {
                    let began = host.monotonic();
                    cx.is_log_replaced.update(|is_replaced| *is_replaced = false);
                    let replaced = cx.is_log_replaced.wait(|is_replaced| *is_replaced);
                    known = unless(replaced, self.follow(start).boxed_local()).await.flatten();

                    cx.status.borrow_mut().is_standby = false;
                    if host.monotonic() - began >= STABLE_SESSION {
                        backoff.reset();
                    }
                }
                Some(Err(Error::Object(error))) => return Err(error.into()),
                Some(Err(error)) => {
                    cx.report("cannot start following, and will retry", &error);
                    cx.cluster.switch_member();
                }
            }
            unless(self.stopped(), backoff.wait(host)).await;
        }
        Ok(())
    }

    async fn stopped(&self) {
        self.is_stopping.wait(|is_stopping| *is_stopping).await;
    }

    /// Runs a session, and stands by if it is displaced. Returns where to resume, if that is known.
    async fn follow(&self, start: Start) -> Option<LogEnd> {
        let cx = &self.cx;
        let host = self.cx.host();
        let timeline = start.end.head.timeline;
        let number = timeline.to_string();
        let revision = start.header.last_revision.to_string();
        host.log(Level::Info, "following", &[("timeline", &number), ("revision", &revision)]);

        match self.session(start).await {
            Ok(end) => Some(end),
            Err(Displaced::HeadDeleted) => {
                host.log(
                    Level::Warning,
                    "the last segment of the log was deleted or replaced",
                    &[],
                );
                cx.request_check();
                None
            }
            Err(Displaced::Conflict(sequence)) => {
                host.log(Level::Info, "another instance writes the log: standing by", &[]);
                cx.status.borrow_mut().buffered_bytes = 0;
                cx.status.borrow_mut().is_standby = true;
                unless(self.stopped(), standby::stand_by(cx, timeline, sequence)).await.flatten()
            }
        }
    }

    async fn session(&self, start: Start) -> Result<LogEnd, Displaced> {
        let cx = &self.cx;
        let Start { end, header, is_new_run, mut reader, position } = start;
        cx.follow(&end.head, &header);
        cx.schedule.borrow_mut().own_timeline_id = Some(header.timeline_id);
        cx.schedule.borrow_mut().is_segment_due = false;

        let first_without_ttls = header.looked_up_revision() + 1;
        let is_header_new = is_new_run || header.predecessors != end.head.header.predecessors;
        let mut buffer = Buffer::new(header, is_header_new, cx.options.segment_bytes, end.jumps);
        for lease in std::mem::take(&mut reader.leases) {
            buffer.look_up(first_without_ttls, lease);
        }

        let now = cx.now();
        if buffer.resume(now) {
            cx.report_jump(now);
        }
        buffer.confirm(position.revision, position.now);

        let durable = (!is_new_run).then(|| end.head.clone());
        let session = &Shared::new(Session {
            buffer,
            durable,
            deliveries: 0,
            is_watch_paused: false,
            needs_first_auth_version: is_new_run,
            is_auth_current: true,
            is_closed: false,
        });

        // Run until a task ends the session, or until the writer is displaced.
        let tasks = select_all([
            self.stopped().map(|()| None).boxed_local(),
            capture::watch(cx, session, reader).map(Some).boxed_local(),
            capture::confirm(cx, session).map(Some).boxed_local(),
            auth::run(cx, session).map(Some).boxed_local(),
            capture::look_up_leases(cx, session).map(|never| match never {}).boxed_local(),
            snapshots::run(cx, session).map(|never| match never {}).boxed_local(),
        ]);
        let mut writer = pin!(writer::write(cx, session, end));
        let interruption = match select(tasks, writer.as_mut()).await {
            Either::Left(((interruption, ..), _)) => interruption,
            Either::Right((displaced, _)) => return displaced,
        };
        match &interruption {
            Some(Interruption::Failed(error)) => {
                cx.report("the watch has ended", &error.clone().into());
                cx.cluster.switch_member();
            }
            Some(Interruption::Skip(reason)) => {
                cx.host().log(Level::Warning, "a revision cannot be saved", &[("reason", reason)]);
            }
            None => {}
        }

        // After a failure, another cluster may respond, and could not vouch for the last changes.
        if !matches!(interruption, Some(Interruption::Failed(_)))
            && session.read().buffer.needs_check()
            && let Err(error) = auth::check(cx, session).await
        {
            cx.report("cannot check the users and roles for the last changes", &error.into());
        }

        // Let the writer drain the buffer.
        session.update(|session| {
            session.buffer.close();
            session.is_closed = true;
        });
        let is_blocked = matches!(interruption, Some(Interruption::Skip(_)));
        Ok(LogEnd { is_blocked, ..writer.await? })
    }
}
