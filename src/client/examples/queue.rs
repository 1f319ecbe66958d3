//! A work queue that tolerates consumer failures: another consumer takes over a dead consumer's
//! item.
//!
//! ```sh
//! cargo run -p norn-client --example queue work               # in as many terminals as you like
//! cargo run -p norn-client --example queue add "mail to ann"
//! ```
//!
//! Delivery is at least once: an item is processed twice if its consumer pauses for longer than the
//! session TTL. The work must be idempotent.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use norn_client::{Client, Compare, Error, KeyValue, Session, SortBy, prefix};

const ITEMS: &str = "queue/items/";
const CLAIMS: &str = "queue/claims/";
/// How long the items of a dead consumer stay claimed.
const SESSION_TTL: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::var("ENDPOINTS").unwrap_or("127.0.0.1:2379".to_owned());
    let client = Client::new(endpoints)?;
    let args: Vec<String> = std::env::args().skip(1).collect();
    match &args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["add", texts @ ..] if !texts.is_empty() => {
            for text in texts {
                add(&client, text).await?;
            }
            Ok(())
        }
        ["work"] => loop {
            let session = client.session(SESSION_TTL).await?;
            match work(&session).await {
                // Another consumer may have our item now.
                Err(Error::SessionLost) => println!("lost the session, beginning anew"),
                ended => return ended,
            }
        },
        _ => {
            eprintln!("usage: queue add TEXT..., or queue work");
            std::process::exit(2)
        }
    }
}

async fn add(client: &Client, text: &str) -> Result<(), Error> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let key = format!("{ITEMS}{}-{}", now.as_nanos(), std::process::id());
    // The key is chosen up front, so a retry does not add the item twice.
    let add = client.txn().when(Compare::missing(&key)).then(client.put(&key, text));
    add.idempotent().await?;
    Ok(())
}

async fn work(session: &Session) -> Result<(), Error> {
    loop {
        let (item, claim) = next_item(session).await?;
        tokio::select! {
            () = handle(&item) => {}
            () = session.lost() => return Err(Error::SessionLost),
        }
        let client = session.client();
        let done = client.txn().then(client.delete(&item.key)).then(client.delete(claim));
        done.idempotent().await?;
    }
}

/// Waits for an item that no consumer works on, and claims it.
async fn next_item(session: &Session) -> Result<(KeyValue, String), Error> {
    let client = session.client();
    loop {
        // The oldest item comes first.
        let items = client.range(prefix(ITEMS)).ascending(SortBy::CreateRevision).await?;
        for item in items.kvs {
            let claim = format!("{CLAIMS}{}", &item.key_text()[ITEMS.len()..]);
            let claimed = client
                .txn()
                .when(Compare::missing(&claim))
                .when(Compare::exists(&item.key))
                .then(client.put(&claim, "").lease(session.lease()))
                .await?;
            if claimed.succeeded {
                return Ok((item, claim));
            }
        }
        // Wait for a new item or a released claim.
        let mut watch = client.watch(prefix("queue/")).start_revision(items.revision + 1).await?;
        tokio::select! {
            next = watch.next() => match next {
                Some(Err(error)) if !matches!(error, Error::Compacted { .. }) => return Err(error),
                _ => {}
            },
            () = session.lost() => return Err(Error::SessionLost),
        }
    }
}

async fn handle(item: &KeyValue) {
    println!("working on {}", item.value_text());
    tokio::time::sleep(Duration::from_millis(100)).await;
}
