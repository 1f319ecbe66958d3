//! A background client that writes continuously, whatever happens to the servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use norn_tests::req::{prefix, put};
use norn_tests::{Client, Server};
use tokio::task::JoinHandle;

/// Delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A client that writes one key after another to one server, and retries each write until it is
/// acknowledged.
pub(crate) struct BackgroundWriter {
    acknowledged: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

fn key(number: u64) -> String {
    format!("load/{number:08}")
}

async fn write_forever(client: Client, acknowledged: Arc<AtomicU64>) {
    for number in 0..=u64::MAX {
        while client.put(put(&key(number), "v")).await.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        acknowledged.store(number + 1, Ordering::SeqCst);
    }
}

impl BackgroundWriter {
    pub(crate) fn start(server: &Server) -> BackgroundWriter {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let task = tokio::spawn(write_forever(server.client(), Arc::clone(&acknowledged)));
        BackgroundWriter { acknowledged, task }
    }

    /// Waits until `count` more writes are acknowledged.
    pub(crate) async fn wait_for_writes(&self, count: u64) {
        let wanted = self.acknowledged.load(Ordering::SeqCst) + count;
        norn_tests::poll::until_async("acknowledged writes", Duration::from_secs(60), async || {
            (self.acknowledged.load(Ordering::SeqCst) >= wanted).then_some(())
        })
        .await;
    }

    /// Stops the writer, and checks that the server has every acknowledged write, and at most one
    /// more.
    pub(crate) async fn assert_no_write_lost(self, server: &Server) {
        self.task.abort();
        let _ = self.task.await;
        let keys = server.client().range(prefix("load/")).await.expect("a read").kvs;
        let acknowledged = self.acknowledged.load(Ordering::SeqCst);
        let found = keys.len() as u64;
        assert!(found == acknowledged || found == acknowledged + 1, "{found} of {acknowledged}");
        assert!(keys.iter().zip(0..).all(|(kv, number)| kv.key == key(number)));
    }
}
