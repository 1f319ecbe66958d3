//! What a program does with the knowledge of who leads.

use std::fmt::Display;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use norn_replica::member::Status;
use tokio::sync::watch;

/// The time after which a leader's work that has failed begins again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// The leader's address, or `None` while there is no leader. A slow reader gets only the latest.
///
/// A member may have lost the leadership without knowing it yet. For work that only the leader
/// does, use [`Server::while_leading`](crate::Server::while_leading).
pub struct LeaderChanges(BoxStream<'static, Option<String>>);

impl LeaderChanges {
    pub(super) fn new(status: watch::Receiver<Status>) -> LeaderChanges {
        let next = async |(mut status, last): (watch::Receiver<Status>, Option<Option<String>>)| {
            let is_new = |status: &Status| last.as_ref() != Some(&status.leader);
            let leader = status.wait_for(is_new).await.ok()?.leader.clone();

            Some((leader.clone(), (status, Some(leader))))
        };

        LeaderChanges(futures_util::stream::unfold((status, None), next).fuse().boxed())
    }

    /// The next change, or `None` once the member has stopped.
    pub async fn next(&mut self) -> Option<Option<String>> {
        self.0.next().await
    }
}

impl Stream for LeaderChanges {
    type Item = Option<String>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

/// The term that the member leads.
fn led_term(status: &Status) -> Option<u64> {
    (status.leader.as_ref() == Some(&status.address)).then_some(status.term)
}

pub(super) async fn run_while_leading<F, E>(
    mut status: watch::Receiver<Status>,
    mut work: impl FnMut(u64) -> F,
) where
    F: Future<Output = Result<(), E>>,
    E: Display,
{
    let mut last_term = None;

    loop {
        let begins = |status: &Status| led_term(status) > last_term;
        let Ok(term) = status.wait_for(begins).await.map(|status| status.term) else { return };
        last_term = Some(term);

        let repeat_until_done = async {
            while let Err(error) = work(term).await.map_err(|error| error.to_string()) {
                tracing::warn!(%error, "the leader's work has failed, and begins again");
                tokio::time::sleep(RESTART_PAUSE).await;
            }
        };
        let lose_leadership =
            async { status.wait_for(|status| led_term(status) != last_term).await.is_ok() };

        tokio::select! {
            biased;
            _ = lose_leadership => {}
            () = repeat_until_done => {}
        }
    }
}
