//! Deprecated names from earlier releases.

#[deprecated(note = "renamed to `happy_eyeballs`")]
pub use crate::happy_eyeballs as race;

pub(crate) mod in_happy_eyeballs {
    #[deprecated(note = "renamed to `race_connections`")]
    pub async fn first<A, T, F: Future<Output = std::io::Result<T>>, S: Future<Output = ()>>(
        addresses: Vec<A>,
        dial: impl Fn(A) -> F,
        sleep: impl Fn(std::time::Duration) -> S,
    ) -> std::io::Result<T> {
        crate::happy_eyeballs::race_connections(addresses, dial, sleep).await
    }
    #[deprecated(note = "renamed to `interleave_families`")]
    pub fn in_turns(addresses: Vec<std::net::SocketAddr>) -> Vec<std::net::SocketAddr> {
        crate::happy_eyeballs::interleave_families(addresses)
    }
}

#[doc(hidden)]
impl crate::keep_alive::KeepAlive {
    #[deprecated(note = "renamed to `from_socket`")]
    pub fn of(
        socket: &impl std::os::fd::AsFd,
    ) -> std::io::Result<Option<crate::keep_alive::KeepAlive>> {
        Self::from_socket(socket)
    }
}
