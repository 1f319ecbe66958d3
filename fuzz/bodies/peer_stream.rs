//! Peer streams and posted snapshots: arbitrary bytes in arbitrary chunks, and round trips of
//! messages.

use bytes::Bytes;
use norn_raft::codec::RESPONSES_MAX;
use norn_raft::{
    ConfState, Entry, EntryKind, Index, Message, MessageKind, NodeId, Snapshot, Term, codec,
};
use norn_server::peers::codec::{
    ChunkedBuffer, Decoder, Encoder, SnapshotHeaderDecoder, SnapshotHeaderError, StreamDecodeError,
    StreamKind,
};

use crate::choices::FuzzInput;
use crate::memory;

const FROM: u64 = 1;
const TO: u64 = 2;
const MESSAGES_MAX: usize = 60;

const MEMORY_FACTOR: usize = 80;
/// Memory that a decoder may use regardless of the input's length. Responses in a message are large
/// compared with their two bytes on the wire.
const FIXED_MEMORY_BYTES: usize = (16 << 10) + 2 * RESPONSES_MAX * size_of::<Message>();

/// The messages of a stream, and the error that ended it, if any.
type DecodedStream = (Vec<Message>, Option<StreamDecodeError>);
/// The message of a posted snapshot and the database that follows it. `None` if the message is
/// incomplete.
type DecodedSnapshot = Result<Option<(Message, Vec<u8>)>, SnapshotHeaderError>;

/// Decodes any bytes, or messages that were encoded. The first byte selects the kind of stream, and
/// what comes over it.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    let switches = choices.byte();
    let kind = if switches & 1 == 0 { StreamKind::Message } else { StreamKind::MsgApp };

    match switches >> 1 & 3 {
        0 => check_arbitrary_bytes(kind, &mut choices),
        1 => check_snapshot(&mut choices),
        2 => check_stream_round_trip(kind, &mut choices),
        _ => check_codecs(choices.rest()),
    }
}

/// Decodes arbitrary bytes. The messages and the error must not depend on the chunking.
fn check_arbitrary_bytes(kind: StreamKind, choices: &mut FuzzInput<'_>) {
    let chunk_bytes = 1 + choices.below(16);
    let bytes = choices.rest();

    let at_once = decode_stream(kind, bytes, bytes.len().max(1));
    assert_eq!(decode_stream(kind, bytes, chunk_bytes), at_once, "in chunks of {chunk_bytes}");

    let (messages, _) = at_once;
    for message in &messages {
        assert_round_trip(message);
    }
}

fn decode_stream(kind: StreamKind, bytes: &[u8], chunk_bytes: usize) -> DecodedStream {
    memory::with_limit(bytes.len(), MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        let mut decoder = Decoder::new(kind, FROM, TO);
        let mut messages = Vec::new();
        for chunk in bytes.chunks(chunk_bytes) {
            decoder.push(chunk);
            loop {
                match decoder.next_message() {
                    Ok(Some(message)) => messages.push(message),
                    Ok(None) => break,
                    Err(error) => return (messages, Some(error)),
                }
            }
        }
        (messages, None)
    })
}

/// Decodes a posted snapshot in chunks: arbitrary bytes, or a message with a possibly wrong length
/// prefix, followed by a database.
fn check_snapshot(choices: &mut FuzzInput<'_>) {
    let chunk_bytes = 1 + choices.below(16);
    let has_header = choices.bool();
    let (mut bytes, sent) =
        if has_header { generate_snapshot_header(choices) } else { (Vec::new(), None) };
    let database = choices.rest();
    bytes.extend_from_slice(database);

    let at_once = decode_snapshot(&bytes, bytes.len().max(1));
    assert_eq!(decode_snapshot(&bytes, chunk_bytes), at_once, "in chunks of {chunk_bytes}");

    if let Some(message) = sent {
        let expected = if message.kind == MessageKind::Snap {
            Ok(Some((message, database.to_vec())))
        } else {
            Err(SnapshotHeaderError::NoSnapshot)
        };
        assert_eq!(at_once, expected);
    } else if let Ok(Some((message, _))) = at_once {
        assert_round_trip(&message);
    }
}

/// A length prefix and an encoded message. Also returns the message if the prefix is right.
fn generate_snapshot_header(choices: &mut FuzzInput<'_>) -> (Vec<u8>, Option<Message>) {
    let mut message = Message { from: NodeId(FROM), to: NodeId(TO), ..Message::default() };
    randomize_fields(&mut message, choices);

    let mut encoded = Vec::new();
    codec::encode_message_into(&message, &mut encoded);
    let len = encoded.len() as u64;
    let claimed_len = if choices.one_in(4) { choices.u64() } else { len };

    let mut header = claimed_len.to_be_bytes().to_vec();
    header.extend_from_slice(&encoded);
    (header, (claimed_len == len).then_some(message))
}

fn decode_snapshot(bytes: &[u8], chunk_bytes: usize) -> DecodedSnapshot {
    memory::with_limit(bytes.len(), MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        let mut decoder = SnapshotHeaderDecoder::default();
        let mut chunks = bytes.chunks(chunk_bytes);
        while let Some(chunk) = chunks.next() {
            decoder.push(chunk);
            if let Some((message, buffered)) = decoder.try_decode()? {
                let unread = chunks.flatten().copied();
                let database: Vec<u8> = buffered.iter().copied().chain(unread).collect();
                return Ok(Some((message, database)));
            }
        }
        Ok(None)
    })
}

/// Checks that a decoded message round-trips.
fn assert_round_trip(message: &Message) {
    let mut bytes = Vec::new();
    codec::encode_message_into(message, &mut bytes);

    assert_eq!(bytes.len(), codec::message_len(message));
    assert_eq!(codec::decode_message(Bytes::from(bytes)).as_ref(), Ok(message));
}

/// Decodes arbitrary bytes as a message, an entry and a membership change. Each is rejected or
/// round-trips.
fn check_codecs(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);

    if let Ok(message) = codec::decode_message(bytes.clone()) {
        assert_round_trip(&message);
    }

    if let Ok(entry) = codec::decode_entry(bytes.clone()) {
        let mut encoded = Vec::new();
        codec::encode_entry_into(&entry, &mut encoded);
        assert_eq!(encoded.len(), codec::entry_len(&entry));
        assert_eq!(codec::decode_entry(Bytes::from(encoded)), Ok(entry));
    }

    if let Ok(change) = codec::decode_conf_change(bytes.clone()) {
        let encoded = codec::encode_conf_change(&change);
        assert_eq!(codec::decode_conf_change(encoded), Ok(change));
    }

    if let Ok(change) = codec::decode_conf_change_v2(bytes.clone()) {
        let encoded = codec::encode_conf_change_v2(&change);
        assert_eq!(codec::decode_conf_change_v2(encoded), Ok(change));
    }
}

/// Round-trips appends. Some continue where the last one ended and some do not, with keep-alives in
/// between.
fn check_stream_round_trip(kind: StreamKind, choices: &mut FuzzInput<'_>) {
    let chunk_bytes = 1 + choices.below(40);
    let mut generator = AppendGenerator { term: 1, index: 0 };
    let mut encoder = Encoder::new(kind);

    let mut wire = Vec::new();
    let mut sent = Vec::new();
    while !choices.is_done() && sent.len() < MESSAGES_MAX {
        let switches = choices.byte();
        let sends_keep_alive = switches & 1 == 1;
        if sends_keep_alive {
            wire.extend_from_slice(&kind.keep_alive());
        }

        let mut message = generator.next_append(switches, choices);
        if kind == StreamKind::Message {
            randomize_fields(&mut message, choices);
        }

        let mut chunks = ChunkedBuffer::default();
        encoder.encode(&message, &mut chunks);
        wire.extend(chunks.into_chunks().concat());
        sent.push(message);
    }

    let (received, error) = decode_stream(kind, &wire, chunk_bytes);
    assert_eq!(error, None);
    assert_eq!(received, sent, "in chunks of {chunk_bytes}");
}

/// The position at which the last generated append ended.
struct AppendGenerator {
    term: u64,
    index: u64,
}

impl AppendGenerator {
    /// An append of up to three entries. Bits 1 to 6 of `switches` select how it deviates from a
    /// continuation of the last one.
    fn next_append(&mut self, switches: u8, choices: &mut FuzzInput<'_>) -> Message {
        let starts_term = switches >> 1 & 7 == 7;
        let changes_index = switches >> 4 & 3 == 3;
        let follows_older_term = switches >> 6 & 1 == 1;

        self.term += u64::from(starts_term);
        if changes_index {
            self.index = choices.u64();
        }

        let prev = self.index;
        let prev_term = if follows_older_term { self.term.saturating_sub(1) } else { self.term };
        let commit = u64::from(choices.byte());
        let entries = self.next_entries(choices);

        Message {
            kind: MessageKind::App,
            from: NodeId(FROM),
            to: NodeId(TO),
            term: Term(self.term),
            log_term: Term(prev_term),
            index: Index(prev),
            commit: Index(commit),
            entries,
            ..Message::default()
        }
    }

    fn next_entries(&mut self, choices: &mut FuzzInput<'_>) -> Vec<Entry> {
        const KINDS: [EntryKind; 3] =
            [EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2];

        let mut entries = Vec::new();
        for _ in 0..choices.below(4) {
            let Some(index) = self.index.checked_add(1) else { break };
            self.index = index;

            let kind = KINDS[choices.below(KINDS.len())];
            let data = Bytes::copy_from_slice(choices.bytes(20));
            entries.push(Entry { kind, term: Term(self.term), index: Index(index), data });
        }
        entries
    }
}

/// Sets the kind, and the fields that an append does not use.
fn randomize_fields(message: &mut Message, choices: &mut FuzzInput<'_>) {
    message.kind = MessageKind::ALL[choices.below(MessageKind::ALL.len())];
    message.reject = choices.bool();
    message.reject_hint = Index(u64::from(choices.u16()));
    message.vote = NodeId(choices.u64());
    message.context = Bytes::copy_from_slice(choices.bytes(9));

    if choices.one_in(4) {
        let snapshot = generate_snapshot(message.term, choices);
        message.snapshot = Some(Box::new(snapshot));
    }
}

fn generate_snapshot(term: Term, choices: &mut FuzzInput<'_>) -> Snapshot {
    let voter_count = choices.below(4) as u64;
    let data = Bytes::copy_from_slice(choices.bytes(30));
    // A snapshot of index 0 decodes as no snapshot.
    let index = Index(choices.u64().max(1));
    let auto_leave = choices.bool();

    let voters = (1..=voter_count).map(NodeId).collect();
    let conf_state = ConfState { voters, auto_leave, ..ConfState::default() };
    Snapshot { data, index, term, conf_state }
}
