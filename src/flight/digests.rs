//! Redacts recordings that will be shared by replacing keys, values and user names with keyed
//! digests. The same bytes have the same digest in all recordings made with the same secret.
//! Without the secret, a reader cannot test guesses.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use bytes::Bytes;
use norn_files::entries;
use norn_node::{Credentials, Method, NodeInput};
use norn_proto::etcdserverpb as pb;
use norn_raft::{Entry, Message};
use pb::compare::TargetUnion;
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

const SECRET_BYTES: usize = 32;
/// Number of digest bytes kept: enough to tell values apart.
const DIGEST_BYTES: usize = 6;

#[derive(Debug)]
pub(crate) struct Redactor {
    secret: Vec<u8>,
}

impl Redactor {
    /// Reads the secret from `file`, creating it if necessary.
    pub(crate) fn open(file: &Path) -> io::Result<Redactor> {
        if !file.exists() {
            let mut secret = [0; SECRET_BYTES];
            crate::os::fill_random(&mut secret)?;
            let mut mine = tempfile::NamedTempFile::new_in(entries::parent(file))?;
            mine.write_all(&secret)?;
            // Another member may have created the file first, in which case its secret is used.
            if let Err(error) = entries::rename_no_replace(mine.path(), file)
                && error.kind() != io::ErrorKind::AlreadyExists
            {
                return Err(error);
            }
        }
        Ok(Redactor { secret: fs::read(file)? })
    }

    /// Returns the digest of `text`. The empty string and the NUL byte that means "all keys" reveal
    /// nothing and are kept.
    fn digest(&self, text: &[u8]) -> Bytes {
        if matches!(text, [] | [0]) {
            return Bytes::copy_from_slice(text);
        }
        let digest = Sha256::new_with_prefix(&self.secret).chain_update(text).finalize();
        let shown = digest[..DIGEST_BYTES].iter().map(|byte| format!("{byte:02x}"));
        format!("#{}", shown.collect::<String>()).into()
    }

    pub(crate) fn redact_input(&self, input: &NodeInput) -> NodeInput {
        match input {
            NodeInput::Call { id: token, method, body, credentials: by } => NodeInput::Call {
                id: *token,
                method: *method,
                body: self.redact_request(*method, body.clone()).unwrap_or_default(),
                credentials: self.redact_credentials(by),
            },
            NodeInput::Message(message) => NodeInput::Message(self.redact_message(message)),
            NodeInput::SnapshotReceived { message, file } => NodeInput::SnapshotReceived {
                message: self.redact_message(message),
                file: file.clone(),
            },
            NodeInput::WatchOpen { stream, credentials: by } => {
                NodeInput::WatchOpen { stream: *stream, credentials: self.redact_credentials(by) }
            }
            NodeInput::WatchRequest { stream, body } => {
                let body = self.redact_watch(body.clone()).unwrap_or_default();
                NodeInput::WatchRequest { stream: *stream, body }
            }
            other => other.clone(),
        }
    }

    pub(crate) fn redact_message(&self, message: &Message) -> Message {
        let entry = |entry: &Entry| Entry { data: self.digest(&entry.data), ..entry.clone() };
        let entries = message.entries.iter().map(entry).collect();
        let context = self.digest(&message.context);
        Message { entries, context, snapshot: None, ..message.clone() }
    }

    fn redact_credentials(&self, by: &Credentials) -> Credentials {
        match by {
            Credentials::None | Credentials::Server => by.clone(),
            Credentials::Token(text)
            | Credentials::Name(text)
            | Credentials::Signed { user: text, .. } => {
                Credentials::Name(String::from_utf8_lossy(&self.digest(text.as_bytes())).into())
            }
        }
    }

    /// Redacts a request. Returns `None` for other methods, for which only the call itself is
    /// recorded.
    fn redact_request(&self, method: Method, body: Bytes) -> Option<Bytes> {
        let hidden = match method {
            Method::Put => {
                let mut r = pb::PutRequest::decode(body).ok()?;
                self.redact_put(&mut r);
                r.encode_to_vec()
            }
            Method::Range => {
                let mut r = pb::RangeRequest::decode(body).ok()?;
                self.redact_range(&mut r.key, &mut r.range_end);
                r.encode_to_vec()
            }
            Method::DeleteRange => {
                let mut r = pb::DeleteRangeRequest::decode(body).ok()?;
                self.redact_range(&mut r.key, &mut r.range_end);
                r.encode_to_vec()
            }
            Method::Txn => {
                let mut r = pb::TxnRequest::decode(body).ok()?;
                self.redact_txn(&mut r);
                r.encode_to_vec()
            }
            Method::LeaseRevoke | Method::Compact => return Some(body),
            _ => return None,
        };
        Some(hidden.into())
    }

    fn redact_put(&self, r: &mut pb::PutRequest) {
        r.key = self.digest(&r.key);
        r.value = self.digest(&r.value);
    }

    fn redact_range(&self, key: &mut Bytes, end: &mut Bytes) {
        *key = self.digest(key);
        *end = self.digest(end);
    }

    fn redact_txn(&self, r: &mut pb::TxnRequest) {
        for compare in &mut r.compare {
            self.redact_range(&mut compare.key, &mut compare.range_end);
            if let Some(TargetUnion::Value(value)) = &mut compare.target_union {
                *value = self.digest(value);
            }
        }
        for op in r.success.iter_mut().chain(&mut r.failure) {
            match &mut op.request {
                Some(Request::RequestPut(r)) => self.redact_put(r),
                Some(Request::RequestRange(r)) => self.redact_range(&mut r.key, &mut r.range_end),
                Some(Request::RequestDeleteRange(r)) => {
                    self.redact_range(&mut r.key, &mut r.range_end);
                }
                Some(Request::RequestTxn(r)) => self.redact_txn(r),
                None => {}
            }
        }
    }

    fn redact_watch(&self, body: Bytes) -> Option<Bytes> {
        let mut request = pb::WatchRequest::decode(body).ok()?;
        if let Some(RequestUnion::CreateRequest(r)) = &mut request.request_union {
            self.redact_range(&mut r.key, &mut r.range_end);
        }
        Some(request.encode_to_vec().into())
    }
}
