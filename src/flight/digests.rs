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
            let mut temporary = tempfile::NamedTempFile::new_in(entries::parent(file))?;
            temporary.write_all(&secret)?;
            // Another member may have created the file first, in which case its secret is used.
            if let Err(error) = entries::rename_no_replace(temporary.path(), file)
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
            NodeInput::Call { id, method, body, credentials } => NodeInput::Call {
                id: *id,
                method: *method,
                body: self.redact_request(*method, body.clone()).unwrap_or_default(),
                credentials: self.redact_credentials(credentials),
            },
            NodeInput::Message(message) => NodeInput::Message(self.redact_message(message)),
            NodeInput::SnapshotReceived { message, file } => NodeInput::SnapshotReceived {
                message: self.redact_message(message),
                file: file.clone(),
            },
            NodeInput::WatchOpen { stream, credentials } => NodeInput::WatchOpen {
                stream: *stream,
                credentials: self.redact_credentials(credentials),
            },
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

    fn redact_credentials(&self, credentials: &Credentials) -> Credentials {
        match credentials {
            Credentials::None | Credentials::Server => credentials.clone(),
            Credentials::Token(text)
            | Credentials::Name(text)
            | Credentials::Jwt { user: text, .. } => {
                Credentials::Name(String::from_utf8_lossy(&self.digest(text.as_bytes())).into())
            }
        }
    }

    /// Redacts a request. Returns `None` for other methods, for which only the call itself is
    /// recorded.
    fn redact_request(&self, method: Method, body: Bytes) -> Option<Bytes> {
        let redacted = match method {
            Method::Put => {
                let mut request = pb::PutRequest::decode(body).ok()?;
                self.redact_put(&mut request);
                request.encode_to_vec()
            }
            Method::Range => {
                let mut request = pb::RangeRequest::decode(body).ok()?;
                self.redact_range(&mut request.key, &mut request.range_end);
                request.encode_to_vec()
            }
            Method::DeleteRange => {
                let mut request = pb::DeleteRangeRequest::decode(body).ok()?;
                self.redact_range(&mut request.key, &mut request.range_end);
                request.encode_to_vec()
            }
            Method::Txn => {
                let mut request = pb::TxnRequest::decode(body).ok()?;
                self.redact_txn(&mut request);
                request.encode_to_vec()
            }
            Method::LeaseRevoke | Method::Compact => return Some(body),
            _ => return None,
        };
        Some(redacted.into())
    }

    fn redact_put(&self, request: &mut pb::PutRequest) {
        request.key = self.digest(&request.key);
        request.value = self.digest(&request.value);
    }

    fn redact_range(&self, key: &mut Bytes, end: &mut Bytes) {
        *key = self.digest(key);
        *end = self.digest(end);
    }

    fn redact_txn(&self, request: &mut pb::TxnRequest) {
        for compare in &mut request.compare {
            self.redact_range(&mut compare.key, &mut compare.range_end);
            if let Some(TargetUnion::Value(value)) = &mut compare.target_union {
                *value = self.digest(value);
            }
        }
        for op in request.success.iter_mut().chain(&mut request.failure) {
            match &mut op.request {
                Some(Request::RequestPut(request)) => self.redact_put(request),
                Some(Request::RequestRange(request)) => {
                    self.redact_range(&mut request.key, &mut request.range_end);
                }
                Some(Request::RequestDeleteRange(request)) => {
                    self.redact_range(&mut request.key, &mut request.range_end);
                }
                Some(Request::RequestTxn(request)) => self.redact_txn(request),
                None => {}
            }
        }
    }

    fn redact_watch(&self, body: Bytes) -> Option<Bytes> {
        let mut request = pb::WatchRequest::decode(body).ok()?;
        if let Some(RequestUnion::CreateRequest(create)) = &mut request.request_union {
            self.redact_range(&mut create.key, &mut create.range_end);
        }
        Some(request.encode_to_vec().into())
    }
}
