//! Configuration that reloads itself.
//!
//! ```sh
//! cargo run -p norn-client --example configuration    # in one terminal
//! nornctl put config/colour blue                      # in another one
//! ```
//!
//! Set `ENDPOINTS` if the servers are not at 127.0.0.1:2379.

use std::collections::BTreeMap;

use norn_client::{Client, Error, EventKind, prefix};

const PREFIX: &str = "config/";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::var("ENDPOINTS").unwrap_or("127.0.0.1:2379".to_owned());
    let client = Client::new(endpoints)?;
    loop {
        // A consistent snapshot at one revision. The watch delivers everything after it.
        let found = client.range(prefix(PREFIX)).await?;
        let mut values = BTreeMap::new();
        for kv in &found.kvs {
            values.insert(kv.key_text(), kv.value_text());
        }
        println!("{values:?}");
        let mut watch = client.watch(prefix(PREFIX)).start_revision(found.revision + 1).await?;
        while let Some(next) = watch.next().await {
            let changes = match next {
                Ok(changes) => changes,
                // The events since our revision are compacted: read everything again.
                Err(Error::Compacted { .. }) => break,
                Err(error) => return Err(error),
            };
            for event in changes.events {
                match event.kind {
                    EventKind::Put => values.insert(event.kv.key_text(), event.kv.value_text()),
                    EventKind::Delete => values.remove(&event.kv.key_text()),
                };
            }
            println!("{values:?}");
        }
    }
}
