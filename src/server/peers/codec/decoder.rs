//! Splits a stream into messages. Each entry is copied once, into memory of its own size, so that
//! the log pins no receive buffer.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_raft::{Entry, Index, Message, MessageKind, NodeId, Term, codec};

use super::{AppendPosition, StreamKind, position_after};

/// Maximum message size, the same as etcd's.
const MESSAGE_BYTES_MAX: u64 = 512 << 20;
/// The most memory that is allocated for a field before its bytes arrive. It exceeds the largest
/// entry under the default limits.
const PREALLOCATED_BYTES_MAX: usize = 2 << 20;

/// The field that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Type,
    MessageLength,
    Message,
    EntryCount,
    EntryLength,
    Entry,
    Commit,
}

/// Splits a stream into messages, dropping keep-alives.
#[derive(Debug)]
pub struct Decoder {
    kind: StreamKind,
    pub(super) at: AppendPosition,
    from: NodeId,
    to: NodeId,
    field: Field,
    /// The number of bytes of the field that have not arrived. Those that have are in `number` or
    /// in `bytes`.
    missing: usize,
    number: u64,
    bytes: Vec<u8>,
    /// The entries of an incomplete append, their final number, and their size on the wire.
    entries: Vec<Entry>,
    entry_count: u64,
    entry_bytes: u64,
    decoded: VecDeque<Message>,
    /// An error that ends the stream. It is reported after the messages in `decoded`.
    error: Option<StreamDecodeError>,
}

/// The stream contains bytes that no member would send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamDecodeError(pub String);

impl Decoder {
    /// Creates a decoder for the stream from member `from` to the local member `to`.
    pub fn new(kind: StreamKind, from: u64, to: u64) -> Decoder {
        let (field, missing) = first_field(kind);
        Decoder {
            kind,
            at: AppendPosition::default(),
            from: NodeId(from),
            to: NodeId(to),
            field,
            missing,
            number: 0,
            bytes: Vec::new(),
            entries: Vec::new(),
            entry_count: 0,
            entry_bytes: 0,
            decoded: VecDeque::new(),
            error: None,
        }
    }

    pub fn push(&mut self, mut data: &[u8]) {
        while self.error.is_none() {
            let (chunk, rest) = data.split_at(self.missing.min(data.len()));
            data = rest;
            match self.field {
                Field::Message | Field::Entry => self.bytes.extend_from_slice(chunk),
                _ => {
                    for byte in chunk {
                        self.number = self.number << 8 | u64::from(*byte);
                    }
                }
            }

            self.missing -= chunk.len();
            if self.missing > 0 {
                return;
            }

            match self.complete_field() {
                Ok(next) => (self.field, self.missing) = next,
                Err(error) => self.error = Some(error),
            }
        }
    }

    pub fn next_message(&mut self) -> Result<Option<Message>, StreamDecodeError> {
        match (self.decoded.pop_front(), &self.error) {
            (None, Some(error)) => Err(error.clone()),
            (message, _) => Ok(message),
        }
    }

    /// Processes the field whose bytes have all arrived. Returns the next field and its length.
    fn complete_field(&mut self) -> Result<(Field, usize), StreamDecodeError> {
        let malformed = |error: codec::CodecError| StreamDecodeError(error.to_string());
        let number = std::mem::take(&mut self.number);

        match (self.field, number) {
            (Field::Type, 0) => {}
            (Field::Type, 1) => return Ok((Field::EntryCount, 8)),
            (Field::Type, 2) => return Ok((Field::MessageLength, 8)),
            (Field::Type, _) => return Err(StreamDecodeError(format!("message type {number}"))),
            (Field::MessageLength, _) => return Ok((Field::Message, self.allocate(number)?)),
            (Field::Message, _) => {
                let message = codec::decode_message(self.take_bytes()).map_err(malformed)?;
                self.at = position_after(&message);
                let is_keep_alive =
                    message.kind == MessageKind::Heartbeat && message.from.is_none();
                if !is_keep_alive {
                    self.decoded.push_back(message);
                }
            }
            (Field::EntryCount, _) if number > MESSAGE_BYTES_MAX / 8 => {
                return Err(StreamDecodeError(format!("{number} entries")));
            }
            (Field::EntryCount, _) => {
                self.entry_count = number;
                self.entry_bytes = 0;
                return Ok(self.next_in_append());
            }
            (Field::EntryLength, _) => {
                let len = self.allocate(number)?;
                self.entry_bytes += 8 + number;
                if self.entry_bytes > MESSAGE_BYTES_MAX {
                    return Err(StreamDecodeError("entries of more than 512 MiB".into()));
                }
                return Ok((Field::Entry, len));
            }
            (Field::Entry, _) => {
                let entry = codec::decode_entry(self.take_bytes()).map_err(malformed)?;
                self.entries.push(entry);
                return Ok(self.next_in_append());
            }
            (Field::Commit, _) => self.complete_append(Index(number))?,
        }
        Ok(first_field(self.kind))
    }

    fn next_in_append(&self) -> (Field, usize) {
        let is_complete = self.entries.len() as u64 == self.entry_count;
        let field = if is_complete { Field::Commit } else { Field::EntryLength };

        (field, 8)
    }

    fn allocate(&mut self, len: u64) -> Result<usize, StreamDecodeError> {
        if len > MESSAGE_BYTES_MAX {
            return Err(StreamDecodeError(format!("message of {len} bytes")));
        }
        self.bytes.reserve_exact(PREALLOCATED_BYTES_MAX.min(len as usize));
        Ok(len as usize)
    }

    fn take_bytes(&mut self) -> Bytes {
        std::mem::take(&mut self.bytes).into_boxed_slice().into()
    }

    fn complete_append(&mut self, commit: Index) -> Result<(), StreamDecodeError> {
        let AppendPosition { term, index, vote, .. } = self.at;
        let count = self.entry_count;
        let Some(last) = index.checked_add(count) else {
            return Err(StreamDecodeError(format!("{count} entries after index {index}")));
        };

        self.decoded.push_back(Message {
            from: self.from,
            term: Term(term),
            log_term: Term(term),
            index: Index(index),
            entries: std::mem::take(&mut self.entries),
            commit,
            vote,
            ..Message::new(MessageKind::App, self.to)
        });
        self.at.index = last;
        Ok(())
    }
}

fn first_field(kind: StreamKind) -> (Field, usize) {
    match kind {
        StreamKind::Message => (Field::MessageLength, 8),
        StreamKind::MsgApp => (Field::Type, 1),
    }
}
