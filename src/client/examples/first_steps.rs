//! Writes a key, reads it, and watches it for a change.

use norn_client::{Client, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoint = std::env::var("ENDPOINT").unwrap_or_else(|_| "127.0.0.1:2379".to_owned());
    let client = Client::new(endpoint.as_str())?;

    client.put("greeting", "hello").await?;
    if let Some(found) = client.get("greeting").await? {
        println!("{}", found.value_text());
    }

    let mut watch = client.watch("greeting").await?;
    client.put("greeting", "hello again").await?;
    if let Some(changes) = watch.next().await {
        println!("event: {}", changes?.events[0].kv.value_text());
    }
    Ok(())
}
