//! Benchmarks of encoding and decoding: requests and replies, log records, and peer messages.

use std::hint::black_box;
use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group};
use norn_mvcc::KeyValue;
use norn_node::{Command, CommandHeader, Header, Writer};
use norn_proto::etcdserverpb as pb;
use norn_raft::{Entry, Index, Message, MessageKind, NodeId, Term, codec};
use norn_server::peers::codec::{ChunkedBuffer, Decoder, Encoder, StreamKind};
use norn_storage::revlog::{Batch, RevLogOptions, RevisionLog, RevisionRecord};
use norn_storage::{FileName, MemDisk};
use prost::Message as _;

const VALUE_BYTES: usize = 256;
/// Number of keys in a list.
const KEYS: u64 = 1000;
/// Number of entries in a full append.
const ENTRIES: u64 = 64;

fn key() -> Bytes {
    Bytes::from_static(b"/registry/pods/namespace-0007/pod-000007042")
}

fn put_request() -> pb::PutRequest {
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    pb::PutRequest { key: key(), value, ..Default::default() }
}

/// The usual update of a client: if the key has not changed, put it, otherwise read it.
fn txn_request() -> pb::TxnRequest {
    use pb::compare::{CompareTarget, TargetUnion};
    use pb::request_op::Request;

    let op = |request| pb::RequestOp { request: Some(request) };
    let compare = pb::Compare {
        target: CompareTarget::Mod.into(),
        key: key(),
        target_union: Some(TargetUnion::ModRevision(1 << 40)),
        ..Default::default()
    };
    let read = pb::RangeRequest { key: key(), ..Default::default() };

    pb::TxnRequest {
        compare: vec![compare],
        success: vec![op(Request::RequestPut(put_request()))],
        failure: vec![op(Request::RequestRange(read))],
    }
}

fn key_value() -> KeyValue {
    KeyValue {
        key: key(),
        create_revision: 1 << 20,
        mod_revision: 1 << 40,
        version: 7,
        value: put_request().value,
        lease: 0,
    }
}

fn command_header() -> CommandHeader {
    CommandHeader { id: 1 << 60, username: String::new(), auth_revision: 0 }
}

fn bench_request_decode(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec/request_decode");

    let put = Bytes::from(put_request().encode_to_vec());
    group.bench_function("put", |bencher| {
        bencher.iter(|| black_box(pb::PutRequest::decode(black_box(put.clone()))));
    });

    let txn = Bytes::from(txn_request().encode_to_vec());
    group.bench_function("txn", |bencher| {
        bencher.iter(|| black_box(pb::TxnRequest::decode(black_box(txn.clone()))));
    });

    group.finish();
}

/// Encodes replies as the node does: directly, without a message struct, and with stored key-values
/// copied as they are.
fn bench_reply_encode(criterion: &mut Criterion) {
    let header =
        Header { cluster_id: 1 << 62, member_id: 1 << 61, revision: 1 << 40, raft_term: 9 };
    let mut group = criterion.benchmark_group("codec/reply_encode");

    group.bench_function("put", |bencher| {
        bencher.iter(|| {
            let mut writer = Writer::with_capacity(64);
            writer.header(black_box(&header));
            writer.finish()
        });
    });

    let kvs: Vec<Bytes> = (0..KEYS).map(|_| key_value().encode()).collect();
    let bytes = kvs.iter().map(|kv| kv.len() + 8).sum::<usize>();
    group.throughput(Throughput::Elements(KEYS));
    group.bench_function("range_of_1000", |bencher| {
        bencher.iter(|| {
            let mut writer = Writer::with_capacity(bytes + 64);
            writer.header(&header);
            for kv in black_box(&kvs) {
                writer.message(2, kv);
            }
            writer.int(4, KEYS as i64);
            writer.finish()
        });
    });

    group.finish();
}

/// Encodes the records of a put: a command in an entry of the log, and a key-value in the revision
/// log.
fn bench_log_records(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec/log");

    let command = Command::Put(put_request());
    let header = command_header();
    group.bench_function("command_encode", |bencher| {
        bencher.iter(|| black_box(&command).encode(&header));
    });
    let encoded = command.encode(&header);
    group.bench_function("command_decode", |bencher| {
        bencher.iter(|| black_box(Command::decode(black_box(encoded.clone()))));
    });

    let entry = entry(7, encoded);
    group.bench_function("entry_encode", |bencher| {
        bencher.iter(|| codec::encode_entry(black_box(&entry)));
    });
    let encoded = codec::encode_entry(&entry);
    group.bench_function("entry_decode", |bencher| {
        bencher.iter(|| black_box(codec::decode_entry(black_box(encoded.clone()))));
    });

    let kv = key_value();
    group.bench_function("key_value_encode", |bencher| bencher.iter(|| black_box(&kv).encode()));
    let encoded = kv.encode();
    group.bench_function("key_value_decode", |bencher| {
        bencher.iter(|| black_box(KeyValue::decode(black_box(&encoded))));
    });

    group.finish();
}

/// Encodes batches of the revision log. Segments are cut as usual, and dropped at once.
fn bench_revlog_batches(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec/revlog_batch_encode");
    let value = key_value().encode();

    for count in [1, 100] {
        let mut disk = MemDisk::new();
        let reader = disk.clone();
        let dir = FileName::new("revlog");
        let (mut log, _) = RevisionLog::open(&mut disk, reader, dir, RevLogOptions::default())
            .expect("an empty disk");

        let mut index = 1;
        let mut ops = Vec::new();
        let mut records: Vec<RevisionRecord> = (0..count)
            .map(|_| RevisionRecord { main: 0, sub: 0, tombstone: false, value: value.clone() })
            .collect();

        group.throughput(Throughput::Elements(count));
        group.bench_function(format!("records_{count}"), |bencher| {
            bencher.iter(|| {
                for (record, main) in records.iter_mut().zip(index as i64 + 1..) {
                    record.main = main;
                }
                index += count;

                let batch =
                    Batch { applied_index: index, term: 1, revisions: &records, tables: &[] };
                let append = log.append(&batch, &mut ops);

                black_box(&ops);
                ops.clear();
                log.mark_written(append);
            });
        });
    }

    group.finish();
}

fn entry(index: u64, data: Bytes) -> Entry {
    Entry { term: Term(3), index: Index(index), data, ..Entry::default() }
}

fn append_message(after: u64, count: u64, data: &Bytes) -> Message {
    Message {
        kind: MessageKind::App,
        from: NodeId(1),
        to: NodeId(2),
        term: Term(3),
        log_term: Term(3),
        index: Index(after),
        entries: (1..=count).map(|offset| entry(after + offset, data.clone())).collect(),
        commit: Index(after),
        ..Message::default()
    }
}

/// Encodes a message as one turn sends it.
fn encoded(encoder: &mut Encoder, message: &Message) -> Vec<Bytes> {
    let mut chunks = ChunkedBuffer::default();
    encoder.encode(message, &mut chunks);
    chunks.into_chunks()
}

fn bench_peer_stream(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec/peer_stream");
    let data = Command::Put(put_request()).encode(&command_header());

    for count in [1, ENTRIES] {
        // The first append on a stream states its position. Later ones that continue it are
        // shorter, and the usual case.
        let mut encoder = Encoder::new(StreamKind::MsgApp);
        let mut message = append_message(7, count, &data);
        let first = encoded(&mut encoder, &message).concat();
        message.index.0 += count;
        let short_form = encoded(&mut encoder, &message).concat();
        assert_eq!(short_form[0], 1, "the short form");

        group.throughput(Throughput::Elements(count));
        group.bench_function(format!("append_encode/entries_{count}"), |bencher| {
            bencher.iter(|| {
                message.index.0 += count;
                encoded(&mut encoder, &message)
            });
        });

        let mut decoder = Decoder::new(StreamKind::MsgApp, 1, 2);
        decoder.push(&first);
        decoder.next_message().expect("what was encoded");
        group.bench_function(format!("append_decode/entries_{count}"), |bencher| {
            bencher.iter(|| {
                decoder.push(&short_form);
                let message = decoder.next_message().expect("what was encoded");
                assert!(message.is_some());
                message
            });
        });
    }

    let response = Message {
        kind: MessageKind::AppResp,
        entries: Vec::new(),
        ..append_message(1 << 30, 0, &Bytes::new())
    };
    group.throughput(Throughput::Elements(1));

    let mut encoder = Encoder::new(StreamKind::Message);
    let bytes = encoded(&mut encoder, &response).concat();
    group.bench_function("answer_encode", |bencher| {
        bencher.iter(|| encoded(&mut encoder, black_box(&response)));
    });

    let mut decoder = Decoder::new(StreamKind::Message, 1, 2);
    group.bench_function("answer_decode", |bencher| {
        bencher.iter(|| {
            decoder.push(&bytes);
            decoder.next_message().expect("what was encoded")
        });
    });

    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default().measurement_time(Duration::from_secs(3));
    targets = bench_request_decode, bench_reply_encode, bench_log_records, bench_revlog_batches, bench_peer_stream
}
