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

/// Memory that a decoder may use regardless of the input's length. Responses in a message are large
/// compared with their two bytes on the wire.
const FIXED_BYTES: usize = (16 << 10) + 2 * RESPONSES_MAX * size_of::<Message>();

type Outcome = (Vec<Message>, Option<StreamDecodeError>);

fn decode(kind: StreamKind, bytes: &[u8], step: usize) -> Outcome {
    memory::with_limit(bytes.len(), 80, FIXED_BYTES, || {
        let mut decoder = Decoder::new(kind, FROM, TO);
        let mut messages = Vec::new();
        for chunk in bytes.chunks(step) {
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

/// Decodes arbitrary bytes. The messages and the error must not depend on the chunking.
fn check_arbitrary_bytes(kind: StreamKind, choices: &mut FuzzInput<'_>) {
    let step = 1 + choices.below(16);
    let bytes = choices.rest();
    let whole = decode(kind, bytes, bytes.len().max(1));
    assert_eq!(decode(kind, bytes, step), whole, "in chunks of {step}");
    for message in whole.0 {
        assert_round_trip(&message);
    }
}

type SnapshotResult = Result<Option<(Message, Vec<u8>)>, SnapshotHeaderError>;

/// Decodes a posted snapshot: the message and the database that follows it.
fn decode_snapshot(bytes: &[u8], step: usize) -> SnapshotResult {
    memory::with_limit(bytes.len(), 80, FIXED_BYTES, || {
        let mut head = SnapshotHeaderDecoder::default();
        let mut chunks = bytes.chunks(step);
        while let Some(chunk) = chunks.next() {
            head.push(chunk);
            if let Some((message, first)) = head.try_decode()? {
                let rest = chunks.flatten().copied();
                return Ok(Some((message, first.iter().copied().chain(rest).collect())));
            }
        }
        Ok(None)
    })
}

/// Decodes a posted snapshot in chunks: arbitrary bytes, or a message with a possibly wrong length
/// prefix, followed by a database.
fn check_snapshot(choices: &mut FuzzInput<'_>) {
    let step = 1 + choices.below(16);
    let mut bytes = Vec::new();
    let mut sent = None;
    if choices.bool() {
        let mut message = Message { from: NodeId(FROM), to: NodeId(TO), ..Message::default() };
        randomize_fields(&mut message, choices);
        codec::encode_message_into(&message, &mut bytes);
        let len = bytes.len() as u64;
        let claimed_len = if choices.one_in(4) { choices.u64() } else { len };
        bytes.splice(..0, claimed_len.to_be_bytes());
        sent = (claimed_len == len).then_some(message);
    }
    let database = choices.rest();
    bytes.extend_from_slice(database);
    let whole = decode_snapshot(&bytes, bytes.len().max(1));
    assert_eq!(decode_snapshot(&bytes, step), whole, "in chunks of {step}");
    if let Some(message) = sent {
        let is_snapshot = message.kind == MessageKind::Snap;
        let expected = if is_snapshot {
            Ok(Some((message, database.to_vec())))
        } else {
            Err(SnapshotHeaderError::NoSnapshot)
        };
        assert_eq!(whole, expected);
    } else if let Ok(Some((message, _))) = whole {
        assert_round_trip(&message);
    }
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
        let mut again = Vec::new();
        codec::encode_entry_into(&entry, &mut again);
        assert_eq!(again.len(), codec::entry_len(&entry));
        assert_eq!(codec::decode_entry(Bytes::from(again)), Ok(entry));
    }
    if let Ok(change) = codec::decode_conf_change(bytes.clone()) {
        assert_eq!(codec::decode_conf_change(codec::encode_conf_change(&change)), Ok(change));
    }
    if let Ok(change) = codec::decode_conf_change_v2(bytes.clone()) {
        assert_eq!(codec::decode_conf_change_v2(codec::encode_conf_change_v2(&change)), Ok(change));
    }
}

/// Round-trips appends. Some continue where the last one ended and some do not, with keep-alives in
/// between.
fn check_stream_round_trip(kind: StreamKind, choices: &mut FuzzInput<'_>) {
    let step = 1 + choices.below(40);
    let mut encoder = Encoder::new(kind);
    let mut wire = Vec::new();
    let mut sent = Vec::new();
    let mut term = 1;
    let mut index = 0;
    while !choices.is_done() && sent.len() < 60 {
        let how = choices.byte();
        if how & 1 == 1 {
            wire.extend_from_slice(&kind.keep_alive());
        }
        term += u64::from(how >> 1 & 7 == 7);
        if how >> 4 & 3 == 3 {
            index = choices.u64();
        }
        let log_term = if how >> 6 & 1 == 1 { term.saturating_sub(1) } else { term };
        let mut message = Message {
            kind: MessageKind::App,
            from: NodeId(FROM),
            to: NodeId(TO),
            term: Term(term),
            log_term: Term(log_term),
            index: Index(index),
            commit: Index(u64::from(choices.byte())),
            ..Message::default()
        };
        for _ in 0..choices.below(4) {
            let Some(next) = index.checked_add(1) else { break };
            index = next;
            message.entries.push(Entry {
                kind: [EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2]
                    [choices.below(3)],
                term: Term(term),
                index: Index(index),
                data: Bytes::copy_from_slice(choices.bytes(20)),
            });
        }
        if kind == StreamKind::Message {
            randomize_fields(&mut message, choices);
        }
        let mut chunks = ChunkedBuffer::default();
        encoder.encode(&message, &mut chunks);
        wire.extend(chunks.into_chunks().concat());
        sent.push(message);
    }
    let (got, error) = decode(kind, &wire, step);
    assert_eq!(error, None);
    assert_eq!(got, sent, "in chunks of {step}");
}

fn randomize_fields(message: &mut Message, choices: &mut FuzzInput<'_>) {
    message.kind = MessageKind::ALL[choices.below(24)];
    message.reject = choices.bool();
    message.reject_hint = Index(u64::from(choices.u16()));
    message.vote = NodeId(choices.u64());
    message.context = Bytes::copy_from_slice(choices.bytes(9));
    if choices.one_in(4) {
        let voters = (0..choices.below(4)).map(|at| NodeId(at as u64 + 1)).collect();
        message.snapshot = Some(Box::new(Snapshot {
            data: Bytes::copy_from_slice(choices.bytes(30)),
            // A snapshot of index 0 decodes as no snapshot.
            index: Index(choices.u64().max(1)),
            term: message.term,
            conf_state: ConfState { voters, auto_leave: choices.bool(), ..ConfState::default() },
        }));
    }
}
