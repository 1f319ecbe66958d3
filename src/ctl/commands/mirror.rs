//! `make-mirror`: copies the keys of one cluster to another, and then every change to them.

use std::time::Duration;

use bytes::Bytes;
use norn_client::method::{self, Idempotency};
use norn_client::{Client, Error, ResumedWatch};
use norn_command::exit::{CommandError, CommandResult, bad_args};
use norn_command::stdin::read_password;
use norn_proto::{etcdserverpb as pb, mvccpb};
use pb::request_op::Request;
use prost::Message as _;

use crate::connect::{self, CallFailure, Config};
use crate::context::Context;
use crate::print::prefix_end;
use crate::tls::TlsFiles;

/// Number of keys that are read at a time.
const PAGE: i64 = 1000;
/// Maximum number of keys per transaction of the initial copy: the default limit of servers. In
/// etcdctl, a high `--max-txn-ops` cannot make this copy fail either.
const COPY_BATCH_MAX: usize = 128;
/// Maximum number of bytes in such a transaction, unless it has only one key. It is far below the
/// default limit of a request, because the destination's may be lower.
const COPY_BATCH_BYTES_MAX: usize = 256 << 10;
/// Time between two reports of the number of keys.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn make_mirror(context: &Context) -> CommandResult {
    let [destination] = &context.line.args[..] else {
        return bad_args("make-mirror takes one destination argument");
    };
    let keeps_no_prefix = context.line.bool("no-dest-prefix");
    if keeps_no_prefix && !context.line.text("dest-prefix").is_empty() {
        return bad_args(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        );
    }

    if !context.line.text("dest-password").is_empty() && context.line.text("dest-user").is_empty() {
        return bad_args("--dest-password needs --dest-user");
    }
    let revision = context.line.uint("rev")?.cast_signed();

    let prefix = context.line.text("prefix");
    let new_prefix = match (keeps_no_prefix, context.line.text("dest-prefix")) {
        (true, _) => "",
        (false, "") => prefix,
        (false, given) => given,
    };
    let batch_max = match context.line.uint("max-txn-ops")? {
        0 => usize::MAX,
        ops => usize::try_from(ops).unwrap_or(usize::MAX),
    };

    let mirror = Mirror {
        // The clients have no timeout, because a mirror must survive any failure of either cluster.
        source: context.client().await?.without_timeout(),
        destination: connect::Client::new(&destination_config(context, destination)?)
            .await?
            .without_timeout(),
        prefix: prefix.to_owned().into(),
        new_prefix: new_prefix.to_owned().into(),
        batch_max,
        mirrored: std::cell::Cell::new(0),
    };

    tokio::select! {
        result = mirror.run(revision) => result,
        never = mirror.report_progress() => match never {},
    }
}

fn destination_config(context: &Context, destination: &str) -> CommandResult<Config> {
    let text = |name: &str| context.line.text(name).to_owned();
    let user = match (context.line.text("dest-user"), context.line.text("dest-password")) {
        ("", _) => None,
        (user, "") => match user.split_once(':') {
            Some((name, password)) => Some((name.to_owned(), password.to_owned())),
            None => {
                let password = read_password("Destination Password: ")
                    .map_err(|error| CommandError::new(norn_command::exit::ERROR, error))?;
                Some((user.to_owned(), password))
            }
        },
        (user, password) => Some((user.to_owned(), password.to_owned())),
    };

    Ok(Config {
        endpoints: vec![destination.to_owned()],
        tls: TlsFiles {
            cert: text("dest-cert"),
            key: text("dest-key"),
            cacert: text("dest-cacert"),
            skip_verify: context.config.tls.skip_verify,
        },
        insecure_transport: context.line.bool("dest-insecure-transport"),
        user,
        token: String::new(),
        ..context.config.clone()
    })
}

struct Mirror {
    source: Client,
    destination: Client,
    prefix: Bytes,
    new_prefix: Bytes,
    batch_max: usize,
    mirrored: std::cell::Cell<u64>,
}

impl Mirror {
    async fn report_progress(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            println!("{}", self.mirrored.get());
        }
    }

    /// Mirrors changes from `revision` on. If it is 0, copies all keys first.
    async fn run(&self, revision: i64) -> CommandResult {
        let next = if revision > 0 { revision } else { self.copy_all().await? + 1 };
        self.follow_changes(next).await
    }

    /// The range of the mirrored keys.
    fn range(&self) -> (Bytes, Bytes) {
        if self.prefix.is_empty() {
            (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"))
        } else {
            (self.prefix.clone(), prefix_end(&self.prefix).into())
        }
    }

    /// Copies all keys as they are at one revision. Returns that revision.
    async fn copy_all(&self) -> CommandResult<i64> {
        let (mut key, range_end) = self.range();
        let mut revision = 0;
        loop {
            let request = pb::RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                limit: PAGE,
                revision,
                ..Default::default()
            };
            let reply =
                self.source.call(&method::RANGE, &request).await.map_err(CallFailure::from)?;
            if revision == 0 {
                revision = reply.header.map_or(0, |header| header.revision);
            }

            self.copy_page(&reply.kvs).await?;
            match reply.kvs.last() {
                Some(last) if reply.more => key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(revision),
            }
        }
    }

    async fn copy_page(&self, kvs: &[mvccpb::KeyValue]) -> CommandResult {
        let mut batch = Vec::new();
        let mut bytes = 0;

        for op in kvs.iter().map(|kv| self.put_op(kv)) {
            if batch.len() == COPY_BATCH_MAX || bytes + op.encoded_len() > COPY_BATCH_BYTES_MAX {
                self.write(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }

            bytes += op.encoded_len();
            batch.push(op);
        }
        self.write(batch).await
    }

    fn destination_key(&self, key: &Bytes) -> Bytes {
        [&self.new_prefix[..], &key[self.prefix.len()..]].concat().into()
    }

    fn put_op(&self, kv: &mvccpb::KeyValue) -> pb::RequestOp {
        self.mirrored.set(self.mirrored.get() + 1);
        let request = pb::PutRequest {
            key: self.destination_key(&kv.key),
            value: kv.value.clone(),
            ..Default::default()
        };
        pb::RequestOp { request: Some(Request::RequestPut(request)) }
    }

    /// Writes the operations in order, in batches. Batches are idempotent.
    async fn write(&self, mut ops: Vec<pb::RequestOp>) -> CommandResult {
        while !ops.is_empty() {
            let rest = ops.split_off(ops.len().min(self.batch_max));
            let request = pb::TxnRequest { success: ops, ..Default::default() };
            let method = method::TXN.with_idempotency(Idempotency::Idempotent);
            self.destination.call(&method, &request).await.map_err(CallFailure::from)?;
            ops = rest;
        }
        Ok(())
    }

    /// Mirrors all changes from the revision `next` on.
    async fn follow_changes(&self, next: i64) -> CommandResult {
        let (key, range_end) = self.range();
        let request =
            pb::WatchCreateRequest { key, range_end, start_revision: next, ..Default::default() };
        let failed = |error| match error {
            Error::Compacted { .. } => {
                let text = "etcdserver: mvcc: required revision has been compacted";
                CommandError::new(norn_command::exit::ERROR, text)
            }
            error => CallFailure::from(error).into(),
        };
        let mut watch = ResumedWatch::open(&self.source, request).await.map_err(failed)?;

        // The changes of one revision are collected, so that a transaction is mirrored as one if it
        // fits.
        let mut changed = RevisionBatch::default();
        while let Some(reply) = watch.next().await {
            for event in reply.map_err(failed)?.events {
                let Some(kv) = event.kv else { continue };
                if kv.mod_revision != changed.revision {
                    self.write(std::mem::take(&mut changed.ops)).await?;
                    changed.revision = kv.mod_revision;
                }
                changed.ops.push(match event.r#type {
                    1 => self.delete_op(&kv),
                    _ => self.put_op(&kv),
                });
            }
            // A response never ends in the middle of a revision.
            self.write(std::mem::take(&mut changed.ops)).await?;
        }
        Ok(())
    }

    fn delete_op(&self, kv: &mvccpb::KeyValue) -> pb::RequestOp {
        self.mirrored.set(self.mirrored.get() + 1);
        let request =
            pb::DeleteRangeRequest { key: self.destination_key(&kv.key), ..Default::default() };
        pb::RequestOp { request: Some(Request::RequestDeleteRange(request)) }
    }
}

#[derive(Default)]
struct RevisionBatch {
    revision: i64,
    ops: Vec<pb::RequestOp>,
}
