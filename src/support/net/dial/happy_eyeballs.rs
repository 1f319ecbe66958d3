//! Happy Eyeballs (RFC 8305): staggered connection attempts to the addresses of one server. An
//! unresponsive address costs a short delay instead of the system's connect timeout of minutes.

use std::future::{Future, pending, poll_fn};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

/// Delay before the next address is tried in parallel. The same as in Go's standard library.
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);

/// Interleaves IPv6 and IPv4 addresses, starting with the family that the resolver put first. The
/// order within a family is kept.
pub(crate) fn interleave_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let is_ipv4_first = addresses.first().map(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| Some(address.is_ipv4()) == is_ipv4_first);
    let mut preferred = preferred.into_iter();
    let mut others = others.into_iter();
    let mut interleaved = Vec::new();
    loop {
        let before = interleaved.len();
        interleaved.extend(preferred.next());
        interleaved.extend(others.next());
        if interleaved.len() == before {
            return interleaved;
        }
    }
}

/// Returns the first connection that succeeds. When an attempt fails, the next starts at once.
/// `sleep` provides the delay between attempts.
///
/// # Errors
/// All addresses have failed. The error is that of the first to fail.
pub async fn race_connections<A, T, F: Future<Output = io::Result<T>>, S: Future<Output = ()>>(
    addresses: Vec<A>,
    dial: impl Fn(A) -> F,
    sleep: impl Fn(Duration) -> S,
) -> io::Result<T> {
    let mut waiting = addresses.into_iter();
    let mut running: Vec<Pin<Box<F>>> = Vec::new();
    let mut failed = None;
    loop {
        if let Some(address) = waiting.next() {
            running.push(Box::pin(dial(address)));
        } else if running.is_empty() {
            let none = || io::Error::new(ErrorKind::NotFound, "the name has no address");
            return Err(failed.unwrap_or_else(none));
        }

        let is_last = waiting.len() == 0;
        let head_start =
            async { if is_last { pending().await } else { sleep(ATTEMPT_DELAY).await } };
        tokio::select! {
            biased;
            ended = next_completed(&mut running) => match ended {
                Ok(connection) => return Ok(connection),
                Err(error) => {
                    failed.get_or_insert(error);
                }
            },
            () = head_start => {}
        }
    }
}

async fn next_completed<F: Future>(running: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|cx| {
        for at in 0..running.len() {
            if let Poll::Ready(output) = running[at].as_mut().poll(cx) {
                drop(running.remove(at));
                return Poll::Ready(output);
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::{Instant, sleep};

    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    #[test]
    fn interleaves_ipv6_and_ipv4() {
        let order = |texts: &[&str]| interleave_families(addresses(texts));
        let a = "[::1]:1";
        let b = "[::2]:1";
        let c = "10.0.0.1:1";
        let d = "10.0.0.2:1";
        assert_eq!(order(&[a, b, c, d]), addresses(&[a, c, b, d]));
        assert_eq!(order(&[c, a, b]), addresses(&[c, a, b]));
        assert_eq!(order(&[a, b]), addresses(&[a, b]));
        assert_eq!(order(&[]), []);
    }

    /// Milliseconds until an attempt completes, and whether it succeeds. `None` if it never
    /// completes.
    type AttemptResult = Option<(u64, bool)>;

    /// Runs a race. Returns the port that won or whose error was returned, and the start time of
    /// each attempt in milliseconds.
    async fn race(responses: &[AttemptResult]) -> (Result<u16, String>, Vec<u64>) {
        let start = Instant::now();
        let tried = RefCell::new(Vec::new());
        let to = (0..responses.len() as u16).map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        let dial = |address: SocketAddr| {
            tried.borrow_mut().push(start.elapsed().as_millis() as u64);
            let response = responses[usize::from(address.port())];
            async move {
                let Some((after, is_good)) = response else { return pending().await };
                sleep(Duration::from_millis(after)).await;
                let error = || io::Error::other(address.port().to_string());
                is_good.then_some(address.port()).ok_or_else(error)
            }
        };
        let connected = race_connections(to.collect(), dial, sleep);
        let connected = connected.await.map_err(|error| error.to_string());
        (connected, tried.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_are_staggered() {
        let good = |after| Some((after, true));
        let bad = |after| Some((after, false));
        assert_eq!(race(&[good(299), good(0)]).await, (Ok(0), vec![0]));
        assert_eq!(race(&[None, good(0)]).await, (Ok(1), vec![0, 300]));
        assert_eq!(race(&[None, None, good(50)]).await, (Ok(2), vec![0, 300, 600]));
        assert_eq!(race(&[good(400), good(200)]).await, (Ok(0), vec![0, 300]), "late, but first");
        assert_eq!(race(&[bad(10), good(0)]).await, (Ok(1), vec![0, 10]), "no need to wait");
        assert_eq!(race(&[bad(400), bad(0)]).await, (Err("1".into()), vec![0, 300]));
        assert_eq!(race(&[bad(0), bad(0), bad(0)]).await, (Err("0".into()), vec![0, 0, 0]));
        assert_eq!(race(&[]).await, (Err("the name has no address".into()), vec![]));
    }
}
