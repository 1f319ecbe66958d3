//! Encoding of raft messages on the two streams between members: etcd's `message` and `msgapp v2`.
//!
//! ```text
//!   message    u64 length, raftpb.Message                               length big endian
//!   msgapp     0                                                        keep-alive
//!              1, u64 count, count x (u64 length, raftpb.Entry), u64 commit
//!                                                                       continues the last append
//!              2, u64 length, raftpb.Message                            anything else
//! ```

mod decoder;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_knobs::Knob;
use norn_raft::{Entry, Message, MessageKind, NodeId, codec};

pub use self::decoder::{Decoder, StreamDecodeError};

/// An empty message: a heartbeat with no sender or receiver.
const KEEP_ALIVE: [u8; 2] = [0x08, 0x08];

/// Size at which a new chunk is started. A member that catches up is sent megabytes at once. A
/// single buffer would copy them on every reallocation, which takes half of the leader's time.
const CHUNK_BYTES: Knob<usize> = Knob::new(64 << 10, 30..=500);

/// Maximum size of the message that precedes a snapshot's database. Many times what a cluster with
/// very many members and a large v2 store needs.
const SNAPSHOT_HEADER_BYTES_MAX: u64 = 64 << 20;

/// Decodes the header of a posted snapshot: a length-prefixed raft message. The database follows
/// it.
#[derive(Debug, Default)]
pub struct SnapshotHeaderDecoder(BytesMut);

/// Why a posted snapshot is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotHeaderError {
    TooLarge,
    NoSnapshot,
}

impl SnapshotHeaderDecoder {
    pub fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Returns the message and the first bytes of the database, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// The length exceeds the limit, or the bytes are not a snapshot message.
    pub fn try_decode(&mut self) -> Result<Option<(Message, Bytes)>, SnapshotHeaderError> {
        let Some(len) = self.0.first_chunk() else { return Ok(None) };
        let len = u64::from_be_bytes(*len);
        if len > SNAPSHOT_HEADER_BYTES_MAX {
            return Err(SnapshotHeaderError::TooLarge);
        }

        if (self.0.len() as u64) < 8 + len {
            return Ok(None);
        }

        let mut bytes = std::mem::take(&mut self.0);
        bytes.advance(8);
        let message = codec::decode_message(bytes.split_to(len as usize).freeze());
        match message {
            Ok(message) if message.kind == MessageKind::Snap => Ok(Some((message, bytes.freeze()))),
            _ => Err(SnapshotHeaderError::NoSnapshot),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamKind {
    Message,
    MsgApp,
}

impl StreamKind {
    /// The stream's name in etcd's log.
    pub(crate) fn log_name(self) -> &'static str {
        match self {
            StreamKind::MsgApp => "stream MsgApp v2",
            StreamKind::Message => "stream Message",
        }
    }

    pub fn path(self) -> &'static str {
        match self {
            StreamKind::Message => "message",
            StreamKind::MsgApp => "msgapp",
        }
    }

    pub fn keep_alive(self) -> Bytes {
        match self {
            StreamKind::MsgApp => Bytes::from_static(&[0]),
            StreamKind::Message => {
                let mut out = BytesMut::with_capacity(10);
                out.put_u64(KEEP_ALIVE.len() as u64);
                out.put_slice(&KEEP_ALIVE);
                out.freeze()
            }
        }
    }
}

/// Where the last append ended. Both ends of a `msgapp` stream track it, so it need not be sent.
#[derive(Clone, Copy, Debug, Default)]
struct AppendPosition {
    term: u64,
    index: u64,
    /// The sender's log ID, which continuations do not repeat. etcd sends none.
    vote: NodeId,
    /// The checksum of the term's first request, which the follower compares with its own once.
    term_checksum: u32,
}

#[derive(Clone, Debug)]
pub struct Encoder {
    kind: StreamKind,
    at: AppendPosition,
}

impl Encoder {
    pub fn new(kind: StreamKind) -> Encoder {
        Encoder { kind, at: AppendPosition::default() }
    }

    pub fn encode(&mut self, message: &Message, out: &mut ChunkedBuffer) {
        if self.kind == StreamKind::Message {
            put_message(message, out);
            return;
        }

        let is_continuation = message.index.0 == self.at.index
            && message.log_term.0 == self.at.term
            && message.term.0 == self.at.term
            && message.vote == self.at.vote
            && message.reject_hint.0 as u32 == self.at.term_checksum;
        if is_continuation {
            // The 17 bytes are the type, the number of entries and the commit index.
            let copied = message.entries.iter().map(|entry| 8 + copied_len(entry)).sum::<usize>();
            let header = out.reserve((17 + copied).min(CHUNK_BYTES.get()));
            header.put_u8(1);
            header.put_u64(message.entries.len() as u64);

            for entry in &message.entries {
                let body = out.reserve(8 + copied_len(entry));
                body.put_u64(codec::entry_len(entry) as u64);
                codec::encode_entry_head_into(entry, body);
                if is_shared(entry) {
                    out.share(entry.data.clone());
                } else {
                    body.put_slice(&entry.data);
                }
            }

            out.reserve(8).put_u64(message.commit.0);
            self.at.index += message.entries.len() as u64;
        } else {
            out.reserve(1).put_u8(2);
            put_message(message, out);
            self.at = position_after(message);
        }
    }
}

/// Whether the payload is sent as a chunk of its own, instead of being copied. An extra chunk costs
/// both members as much as copying 32 KiB.
fn is_shared(entry: &Entry) -> bool {
    entry.data.len() >= CHUNK_BYTES.get() / 2
}

fn copied_len(entry: &Entry) -> usize {
    let shared_len = if is_shared(entry) { entry.data.len() } else { 0 };
    codec::entry_len(entry) - shared_len
}

fn position_after(message: &Message) -> AppendPosition {
    let index = message.entries.last().map_or(message.index.0, |entry| entry.index.0);
    let term_checksum = message.reject_hint.0 as u32;

    AppendPosition { term: message.term.0, index, vote: message.vote, term_checksum }
}

fn put_message(message: &Message, out: &mut ChunkedBuffer) {
    let len = codec::message_len(message);
    let body = out.reserve(8 + len);
    body.put_u64(len as u64);
    codec::encode_message_into(message, body);
}

/// Output buffer for a stream, split into chunks. A chunk may end between any two writes.
#[derive(Clone, Debug, Default)]
pub struct ChunkedBuffer {
    finished: Vec<Bytes>,
    current: Vec<u8>,
}

impl ChunkedBuffer {
    /// Returns a buffer with capacity for `len` more bytes.
    fn reserve(&mut self, len: usize) -> &mut Vec<u8> {
        if !self.current.is_empty() && self.current.len() + len > CHUNK_BYTES.get() {
            let next = Vec::with_capacity(CHUNK_BYTES.get().max(len));
            self.finished.push(std::mem::replace(&mut self.current, next).into());
        }
        self.current.reserve(len);
        &mut self.current
    }

    fn share(&mut self, chunk: Bytes) {
        self.finished.push(std::mem::take(&mut self.current).into());
        self.finished.push(chunk);
    }

    pub fn into_chunks(mut self) -> Vec<Bytes> {
        self.drain().collect()
    }

    /// The number of buffered bytes.
    pub(crate) fn len(&self) -> usize {
        self.finished.iter().map(Bytes::len).sum::<usize>() + self.current.len()
    }

    /// Empties the buffer, and returns its chunks in order.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Bytes> {
        let last = std::mem::take(&mut self.current);
        self.finished.drain(..).chain([last.into()])
    }
}

#[cfg(test)]
mod tests {
    use norn_raft::{Index, Term};

    use super::*;

    fn append(term: u64, log_term: u64, index: u64, count: u64, commit: u64) -> Message {
        let entry = |i| Entry {
            term: Term(term),
            index: Index(index + i),
            data: Bytes::from(vec![7; i as usize]),
            ..Entry::default()
        };
        Message {
            kind: MessageKind::App,
            to: NodeId(2),
            from: NodeId(1),
            term: Term(term),
            log_term: Term(log_term),
            index: Index(index),
            entries: (1..=count).map(entry).collect(),
            commit: Index(commit),
            ..Message::default()
        }
    }

    #[test]
    fn messages_round_trip_at_any_chunk_size() {
        let heartbeat = Message {
            kind: MessageKind::Heartbeat,
            to: NodeId(2),
            from: NodeId(1),
            term: Term(3),
            commit: Index(9),
            ..Message::default()
        };

        let appends = vec![
            append(3, 2, 10, 2, 9),
            append(3, 3, 12, 3, 10),
            append(3, 3, 15, 0, 15),
            append(4, 3, 15, 1, 15),
            append(4, 4, 16, 1, 16),
            Message { vote: NodeId(7), ..append(4, 4, 17, 1, 17) },
            Message { vote: NodeId(7), ..append(4, 4, 18, 1, 18) },
            Message { vote: NodeId(7), reject_hint: Index(1 << 32 | 9), ..append(4, 4, 19, 1, 18) },
        ];

        for (kind, messages) in
            [(StreamKind::MsgApp, appends), (StreamKind::Message, vec![heartbeat; 3])]
        {
            let mut encoder = Encoder::new(kind);
            let mut wire = Vec::new();
            for message in &messages {
                wire.put_slice(&kind.keep_alive());
                wire.extend(encoded(&mut encoder, message).concat());
            }

            for step in [1, 2, 7, 1000] {
                let mut decoder = Decoder::new(kind, 1, 2);
                let mut decoded = Vec::new();
                for chunk in wire.chunks(step) {
                    decoder.push(chunk);
                    while let Some(message) = decoder.next_message().unwrap() {
                        decoded.push(message);
                    }
                }
                assert_eq!(decoded, messages, "in chunks of {step}");
            }
        }
    }

    fn encoded(encoder: &mut Encoder, message: &Message) -> Vec<Bytes> {
        let mut chunks = ChunkedBuffer::default();
        encoder.encode(message, &mut chunks);
        chunks.into_chunks()
    }

    #[test]
    fn large_append_is_split_into_chunks() {
        let mut large = append(3, 3, 12, 2_000, 10);
        large.entries[7].data = Bytes::from(vec![8; 3 * CHUNK_BYTES.get()]);
        for (kind, first) in [(StreamKind::MsgApp, 12), (StreamKind::Message, 0)] {
            let mut encoder = Encoder::new(kind);
            encoder.at = AppendPosition { term: 3, index: first, ..AppendPosition::default() };
            let chunks = encoded(&mut encoder, &large);
            if kind == StreamKind::MsgApp {
                let sizes: Vec<usize> = chunks.iter().map(Bytes::len).collect();
                let others = CHUNK_BYTES.get() - 2_100..=CHUNK_BYTES.get();
                let shared = large.entries[7].data.as_ptr();
                assert!(chunks.iter().any(|chunk| chunk.as_ptr() == shared), "{sizes:?}");
                let like_others = sizes.iter().filter(|len| others.contains(*len)).count();
                assert!(like_others > 25 && like_others + 3 >= sizes.len(), "{sizes:?}");
            }

            let mut decoder = Decoder::new(kind, 1, 2);
            decoder.at = AppendPosition { term: 3, index: first, ..AppendPosition::default() };
            for chunk in chunks {
                assert_eq!(
                    decoder.next_message(),
                    Ok(None),
                    "no message until all chunks have arrived"
                );
                decoder.push(&chunk);
            }
            assert!(decoder.next_message() == Ok(Some(large.clone())));
        }
    }

    /// The log keeps an entry for a long time, and counts only the entry's own bytes.
    #[test]
    fn decoded_entry_pins_no_other_bytes() {
        let mut encoder = Encoder::new(StreamKind::MsgApp);
        let mut decoder = Decoder::new(StreamKind::MsgApp, 1, 2);
        for message in [append(3, 3, 9, 1, 9), append(3, 3, 10, 50, 9)] {
            decoder.push(&encoded(&mut encoder, &message).concat());
        }

        decoder.next_message().unwrap().unwrap();
        let entries = decoder.next_message().unwrap().unwrap().entries;
        assert!(entries.iter().all(|entry| entry.data.is_unique()));
    }

    #[test]
    fn oversized_lengths_and_unknown_types_are_rejected() {
        let mut decoder = Decoder::new(StreamKind::Message, 1, 2);
        decoder.push(&[0xff; 8]);
        assert!(decoder.next_message().is_err());

        let mut decoder = Decoder::new(StreamKind::MsgApp, 1, 2);
        decoder.push(&[1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]);
        assert!(decoder.next_message().is_err());

        let mut decoder = Decoder::new(StreamKind::MsgApp, 1, 2);
        decoder.push(&[9]);
        assert!(decoder.next_message().is_err());
    }
}
