//! Deprecated names from earlier releases.

norn_alias::reexport! { race = crate::happy_eyeballs }

pub(crate) mod in_happy_eyeballs {
    use crate::happy_eyeballs::*;
    #[deprecated(note = "renamed to `race_connections`")]
    pub async fn first<A, T, F: Future<Output = std::io::Result<T>>, S: Future<Output = ()>>(
        addresses: Vec<A>,
        dial: impl Fn(A) -> F,
        sleep: impl Fn(std::time::Duration) -> S,
    ) -> std::io::Result<T> {
        crate::happy_eyeballs::race_connections(addresses, dial, sleep).await
    }
    norn_alias::function! { in_turns = interleave_families(addresses: Vec<std::net::SocketAddr>) -> Vec<std::net::SocketAddr> }
}

mod methods {
    norn_alias::method! { crate::keep_alive::KeepAlive: of = from_socket(socket: &impl std::os::fd::AsFd) -> std::io::Result<Option<Self>> }
}
