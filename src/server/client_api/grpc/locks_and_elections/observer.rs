//! `Election.Observe`: streams each value of the leader's key until it is deleted, then those of
//! the next leader.

use std::sync::Arc;

use bytes::Bytes;
use norn_proto::{etcdserverpb as pb, mvccpb, v3electionpb as election};
use prost::Message as _;

use super::internal_watcher::{InternalWatcher, watch_request};
use super::{RecipeClient, oldest_key_request, prefix_end, queue_prefix, unknown_status};
use crate::admission::account::{Account, READ_BYTES};
use crate::admission::budget::Use;
use crate::client_api::auth::Rpc;
use crate::client_api::grpc::streams;
use crate::connections::reply::{Body, BodyPart, Status, framed};
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::{self, task};

/// Number of responses buffered for a slow observer before the observation pauses. Its watch
/// buffers the rest, within the limit for all watches.
const OBSERVE_BUFFER: usize = 1;

struct Observer {
    rpc: Rpc,
    account: Arc<Account>,
    prefix: Bytes,
    sender: mpsc::Sender<BodyPart>,
}

pub(crate) fn observe(account: &Arc<Account>, rpc: &Rpc, message: Bytes) -> Result<Body, Status> {
    let request: election::LeaderRequest = streams::decode(message)?;
    let (sender, parts) = mpsc::channel(OBSERVE_BUFFER);
    let rpc = rpc.clone();
    let account = Arc::clone(account);
    let observer = Observer { rpc, account, prefix: queue_prefix(&request.name), sender };

    task::spawn_local(async move {
        let status = runtime::select! {
            // `follow_leader` only ends with an error, and etcd has one message for all errors.
            _ = observer.follow_leader() => unknown_status("election: observe closed early"),
            () = observer.sender.closed() => Status::OK,
        };
        let _ = observer.sender.send(BodyPart::End(status)).await;
    });
    Ok(Body::Stream(parts))
}

impl Observer {
    async fn follow_leader(&self) -> Result<(), Status> {
        loop {
            let (header, kv) = self.next_leader().await?;
            // A slice would keep the value in memory.
            let key = Bytes::copy_from_slice(&kv.key);
            self.send(header, kv).await?;

            let create = watch_request(key, Bytes::new(), header.revision + 1);
            let mut watcher = InternalWatcher::open(&self.rpc, &self.account, create);
            let mut is_leader = true;
            while is_leader {
                let response = watcher.next().await?;
                let header = response.header.unwrap_or_default();
                for event in response.events {
                    is_leader = !is_delete(&event);
                    match event.kv {
                        Some(kv) if is_leader => self.send(header, kv).await?,
                        _ => break,
                    }
                }
            }
        }
    }

    /// The oldest key of the election. If there is none, waits for the first key that is put.
    async fn next_leader(&self) -> Result<(pb::ResponseHeader, mvccpb::KeyValue), Status> {
        // The read is charged separately, but nothing else would limit the unsent responses.
        let reserved = Arc::clone(&self.account).reserve(Use::Events, READ_BYTES.get()).await;
        let client = RecipeClient(&self.rpc);
        let mut reply = client.range(oldest_key_request(&self.prefix)).await?;
        drop(reserved);

        let header = reply.header.unwrap_or_default();
        if let Some(kv) = reply.kvs.pop() {
            return Ok((header, kv));
        }

        let create = watch_request(self.prefix.clone(), prefix_end(&self.prefix), header.revision);
        let mut watcher = InternalWatcher::open(&self.rpc, &self.account, create);
        loop {
            let response = watcher.next().await?;
            let header = response.header.unwrap_or_default();
            let put = response.events.into_iter().find(|event| !is_delete(event));
            if let Some(kv) = put.and_then(|event| event.kv) {
                // The header of the response may have a later revision.
                return Ok((pb::ResponseHeader { revision: kv.mod_revision, ..header }, kv));
            }
        }
    }

    async fn send(&self, header: pb::ResponseHeader, kv: mvccpb::KeyValue) -> Result<(), Status> {
        let frame = framed(
            &election::LeaderResponse { header: Some(header), kv: Some(kv) }.encode_to_vec(),
        );
        let part = BodyPart::Message(self.account.charge_buffer(Use::Events, frame));
        self.sender.send(part).await.map_err(|_| unknown_status("the observer has gone"))
    }
}

fn is_delete(event: &mvccpb::Event) -> bool {
    event.r#type() == mvccpb::event::EventType::Delete
}
