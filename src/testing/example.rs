//! A helper for short tests against a single-member cluster.

use norn_client::Client;

use crate::{Cluster, Error};

/// Runs a test with a client of a fresh server, which is stopped afterwards.
///
/// ```
/// norn_testing::with_client(async |client| {
///     client.put("a", "1").await?;
///     assert_eq!(client.get("a").await?.expect("it is there").value_text(), "1");
///     Ok(())
/// });
/// ```
///
/// # Panics
/// The server does not start, or the test returns an error.
pub fn with_client(test: impl AsyncFnOnce(Client) -> Result<(), Error>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let tested = runtime.expect("a runtime").block_on(async {
        let cluster = Cluster::start(1)?;
        test(Client::new(cluster.endpoints())?).await
    });
    if let Err(error) = tested {
        panic!("the test failed: {error}");
    }
}
