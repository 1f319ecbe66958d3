//! Waits for the pages of a listing, and reports slow ones.
//!
//! In a bucket with versioning, every deleted object leaves a delete marker, which the store has to
//! skip before it responds to a listing. So a long silence does not show that a listing has failed.
//! A listing is abandoned only at its timeout, or if the store responds to no other request either.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::time::Duration;

use norn_archive::ports::{Host as _, Level};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::host::RealHost;

/// A listing is slow if it takes longer than this for `NAMES_PER_PAGE` names. Without delete
/// markers, they arrive sooner even at 1 Mbit/s. Proxies commonly wait twelve times as long.
const SLOW: Duration = Duration::from_secs(5);
/// The names in a full page. A store that skips delete markers may send shorter or empty pages.
const NAMES_PER_PAGE: usize = 1000;
/// The timeout of a page without `AWS_TIMEOUT`. It suffices for the delete markers of decades, and
/// ends the wait for a store that responds to everything except listings.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// The time between two log lines about slow listings, which `follow` makes every minute.
const LOG_INTERVAL: Duration = Duration::from_secs(3600);
/// The days for which the recommended rule keeps a deleted object, so that there is time to notice
/// a deletion by someone else. It equals the default of `--retention`.
const NONCURRENT_DAYS: u32 = 7;

/// A page, and the duration of the request that returned it.
pub(crate) struct Timed<T> {
    pub page: T,
    pub duration: Duration,
}

/// Measures the longest time that one listing takes for a full page of names.
#[derive(Default)]
pub(crate) struct Pace {
    names: usize,
    elapsed: Duration,
    longest: Duration,
}

impl Pace {
    pub(crate) fn add_page(&mut self, names: usize, duration: Duration) {
        self.names += names;
        self.elapsed += duration;
        self.longest = self.longest.max(self.elapsed);

        if self.names >= NAMES_PER_PAGE {
            self.names = 0;
            self.elapsed = Duration::ZERO;
        }
    }
}

/// The timing of the listings of one target.
pub(crate) struct ListingTimer {
    host: Rc<RealHost>,
    /// The prefix of the target's keys. It is empty, or ends with a slash.
    prefix: String,
    /// `AWS_TIMEOUT`.
    timeout: Option<Duration>,
    /// The longest time that the last listing took for a full page.
    expected: Cell<Duration>,
    logged_at: Cell<Option<Instant>>,
}

impl ListingTimer {
    pub(crate) fn new(host: Rc<RealHost>, prefix: String, timeout: Option<Duration>) -> Self {
        ListingTimer {
            host,
            prefix,
            timeout,
            expected: Cell::default(),
            logged_at: Cell::new(None),
        }
    }

    /// Requests a page. `probe` makes a cheap request, and fails if the store does not respond.
    pub(crate) async fn page<T>(
        &self,
        request: impl AsyncFn() -> io::Result<T>,
        probe: impl AsyncFn() -> io::Result<()>,
    ) -> io::Result<Timed<T>> {
        let timed_request = async || {
            let start = Instant::now();
            let page = request().await?;
            Ok(Timed { page, duration: start.elapsed() })
        };
        let first_response = async {
            tokio::select! {
                // After a pause of this process, the response is there although a retry is due.
                biased;
                result = timed_request() => result,
                result = self.retry(&timed_request, &probe) => result,
            }
        };

        let limit = self.timeout.unwrap_or(DEFAULT_TIMEOUT);
        timeout(limit, first_response).await.unwrap_or_else(|_| {
            let limit = norn_go::format_duration(limit);
            let message = format!("no response within {limit}: raise AWS_TIMEOUT");
            Err(io::Error::new(ErrorKind::TimedOut, message))
        })
    }

    /// Repeats an overdue request at doubling intervals, because it may be lost. The first request
    /// stays open meanwhile, because it may only be slow.
    async fn retry<T>(
        &self,
        request: impl AsyncFn() -> io::Result<T>,
        probe: impl AsyncFn() -> io::Result<()>,
    ) -> io::Result<T> {
        let mut interval = SLOW.max(2 * self.expected.get());
        sleep(interval).await;

        loop {
            // A store may be too busy with the listing to respond to the probe. So a timeout that
            // the operator has chosen takes precedence.
            match probe().await {
                Ok(()) => self.log(&self.warning("waiting for a slow listing")),
                Err(error) if self.timeout.is_none() => return Err(error),
                Err(_) => {}
            }

            interval *= 2;
            let deadline = Instant::now() + interval;
            match timeout_at(deadline, request()).await {
                // The store may refuse a second listing while it works on the first one.
                Ok(Err(error)) if error.kind() == ErrorKind::Interrupted => {
                    sleep_until(deadline).await;
                }
                Ok(result) => return result,
                Err(_) => {}
            }
        }
    }

    /// Records the pace of a complete listing, and warns if it was slow.
    pub(crate) fn finish(&self, pace: &Pace) {
        self.expected.set(pace.longest);
        if pace.longest <= SLOW {
            return;
        }

        let seconds = pace.longest.as_secs_f64();
        let warning = self.warning(&format!(
            "a listing took {seconds:.1} s for a page of names, which delays every restore and \
             every start of `follow`"
        ));
        self.log(&warning);
        self.host.set_store_warning(warning);
    }

    fn warning(&self, problem: &str) -> String {
        format!(
            "{problem}. In a bucket with versioning or Object Lock, listings slow down with every \
             delete marker. Add this lifecycle rule to the bucket: {}. If the bucket has such a \
             rule, raise the --interval of `follow`",
            lifecycle_rule(&self.prefix)
        )
    }

    fn log(&self, warning: &str) {
        if self.logged_at.get().is_some_and(|time| time.elapsed() < LOG_INTERVAL) {
            return;
        }

        self.logged_at.set(Some(Instant::now()));
        self.host.log(Level::Warning, warning, &[]);
    }
}

/// The rule that removes deleted objects and then their delete markers, but no current object.
fn lifecycle_rule(prefix: &str) -> serde_json::Value {
    // The rules of a bucket need different IDs, and it may hold several backups.
    let id = format!("nornbackup-{}", prefix.replace('/', "-"));

    serde_json::json!({
        "ID": id.trim_end_matches('-'),
        "Status": "Enabled",
        "Filter": {"Prefix": format!("{prefix}timeline-")},
        "NoncurrentVersionExpiration": {"NoncurrentDays": NONCURRENT_DAYS},
        "Expiration": {"ExpiredObjectDeleteMarker": true},
    })
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn timer(timeout: Option<Duration>) -> ListingTimer {
        let host = Rc::new(RealHost::new(std::env::temp_dir()));

        ListingTimer::new(host, "norn/".to_owned(), timeout)
    }

    async fn respond_after(duration: Duration) -> io::Result<()> {
        sleep(duration).await;
        Ok(())
    }

    async fn responsive() -> io::Result<()> {
        Ok(())
    }

    async fn unavailable() -> io::Result<()> {
        Err(ErrorKind::Interrupted.into())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_page_is_awaited_and_requested_only_once_when_that_is_expected() {
        let timer = timer(None);
        let requests = Cell::new(0);
        let request = async || {
            requests.set(requests.get() + 1);
            respond_after(3 * HOUR).await
        };

        let start = Instant::now();
        let timed = timer.page(&request, responsive).await.unwrap();
        assert_eq!(start.elapsed(), 3 * HOUR);

        let mut pace = Pace::default();
        pace.add_page(1, timed.duration);
        timer.finish(&pace);
        requests.set(0);
        timer.page(&request, responsive).await.unwrap();
        assert_eq!(requests.get(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn lost_request_is_repeated_and_does_not_count_as_slow() {
        let is_lost = Cell::new(true);
        let request = async || if is_lost.replace(false) { pending().await } else { Ok(()) };

        let start = Instant::now();
        let timed = timer(None).page(request, responsive).await.unwrap();

        assert_eq!((start.elapsed(), timed.duration), (SLOW, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn refused_retry_does_not_end_the_first_request() {
        let is_first = Cell::new(true);
        let request = async || {
            if is_first.replace(false) { respond_after(HOUR).await } else { unavailable().await }
        };

        assert_eq!(timer(None).page(request, responsive).await.unwrap().duration, HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_store_is_awaited_only_with_a_timeout() {
        let request = async || respond_after(HOUR).await;

        let start = Instant::now();
        assert!(timer(None).page(request, unavailable).await.is_err());
        assert_eq!(start.elapsed(), SLOW);

        assert!(timer(Some(2 * HOUR)).page(request, unavailable).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn page_fails_at_its_timeout() {
        for (timeout, limit) in [(None, DEFAULT_TIMEOUT), (Some(24 * HOUR), 24 * HOUR)] {
            let start = Instant::now();
            let result = timer(timeout).page(pending::<io::Result<()>>, responsive).await;

            assert!(result.err().unwrap().to_string().ends_with("raise AWS_TIMEOUT"));
            assert_eq!(start.elapsed(), limit);
        }
    }

    #[test]
    fn many_empty_pages_are_slow_and_many_full_ones_are_not() {
        for (names, is_slow) in [(0, true), (NAMES_PER_PAGE, false)] {
            let timer = timer(None);
            let mut pace = Pace::default();
            for _ in 0..600 {
                pace.add_page(names, Duration::from_secs(1));
            }

            timer.finish(&pace);
            assert_eq!(timer.host.store_warning().is_some(), is_slow);
        }
    }
}
