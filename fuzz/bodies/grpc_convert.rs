//! Arbitrary protobuf bytes as requests: as log commands that are decoded and encoded, and as calls
//! to a running node.

use bytes::Bytes;
use norn_node::{CallId, Command, CommandError, Config, Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use crate::choices::FuzzInput;
use crate::memory;
use crate::world::TestCluster;

const CALLS_MAX: usize = 12;
const TXN_DEPTH_MAX: u32 = 3;

/// An empty field of two bytes can decode to a struct of a few hundred.
const MEMORY_FACTOR: usize = 512;
const FIXED_MEMORY_BYTES: usize = 16 << 10;

const METHODS: [Method; 9] = [
    Method::Range,
    Method::Put,
    Method::DeleteRange,
    Method::Txn,
    Method::Compact,
    Method::LeaseGrant,
    Method::LeaseTimeToLive,
    Method::HashKv,
    Method::Alarm,
];

/// Decodes a command of the log, or makes calls. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    if choices.one_in(4) {
        check_calls(&mut choices);
    } else {
        check_command(choices.rest());
    }
}

/// Decodes a command and encodes it again. Norn's decoder and the generated message must agree on
/// the new bytes.
fn check_command(bytes: &[u8]) {
    let body = Bytes::copy_from_slice(bytes);
    let decoded = memory::with_limit(bytes.len(), MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        Command::decode(body.clone())
    });
    let reference = pb::InternalRaftRequest::decode(body);

    match decoded {
        Ok((header, command)) => {
            let encoded = command.encode(&header);
            assert_eq!(Command::decode(encoded.clone()), Ok((header.clone(), command.clone())));

            let message = pb::InternalRaftRequest::decode(encoded).expect("our own encoding");
            let message_header = message.header.clone().unwrap_or_default();
            assert_eq!(message_header.id, header.id);
            assert_eq!(message_header.auth_revision, header.auth_revision);
            assert_same_field(&command, &message);
        }
        Err(CommandError::Empty) => {
            // An empty command has no field that we know. It may have others.
            if let Ok(message) = reference {
                assert!(message.put.is_none() && message.txn.is_none() && message.alarm.is_none());
            }
        }
        Err(CommandError::Malformed(_) | CommandError::TxnTooDeep) => {}
    }
}

fn assert_same_field(command: &Command, message: &pb::InternalRaftRequest) {
    match command {
        Command::Range(m) => assert_eq!(message.range.as_ref(), Some(m)),
        Command::Put(m) => assert_eq!(message.put.as_ref(), Some(m)),
        Command::DeleteRange(m) => assert_eq!(message.delete_range.as_ref(), Some(m)),
        Command::Txn(m) => assert_eq!(message.txn.as_ref(), Some(m)),
        Command::Compaction(m) => assert_eq!(message.compaction.as_ref(), Some(m)),
        Command::LeaseGrant(m) => assert_eq!(message.lease_grant.as_ref(), Some(m)),
        Command::LeaseRevoke(m) => assert_eq!(message.lease_revoke.as_ref(), Some(m)),
        Command::Alarm(m) => assert_eq!(message.alarm.as_ref(), Some(m)),
        Command::LeaseCheckpoint(m) => assert_eq!(message.lease_checkpoint.as_ref(), Some(m)),
        _ => {}
    }
}

/// Makes calls to a single-node cluster, which must keep serving.
fn check_calls(choices: &mut FuzzInput<'_>) {
    let mut world = TestCluster::new(1, small_config);
    let id = world.run_until_serving();

    let mut count = 0;
    while !choices.is_done() && count < CALLS_MAX {
        count += 1;
        let method = METHODS[choices.below(METHODS.len())];
        let request = generate_request(method, choices);
        check_call(&mut world, id, method, request);
    }

    // The calls may have raised an alarm, and the node refuses writes while it lasts.
    if world.node(id).alarms().next().is_none() {
        world.put(id, "still", "here");
        assert_eq!(world.get(id, "still").as_deref(), Some("here"));
    }
}

/// Makes one call. Its response has a current revision, and a rejected call changes nothing.
fn check_call(world: &mut TestCluster, id: u64, method: Method, request: Bytes) {
    let before = world.node(id).store().current();
    let call_id = world.start_call_bytes(id, method, request);
    let result = wait_for_header(world, id, method, call_id);
    let after = world.node(id).store().current();

    match result {
        Ok(header) => {
            let header = header.expect("every reply has a header");
            assert_eq!(header.member_id, id);
            assert!((before..=after).contains(&header.revision), "{method:?}: {header:?}");
        }
        Err(error) => {
            assert!(!error.to_string().is_empty());
            assert_eq!(before, after, "{method:?} was refused ({error}) and changed something");
        }
    }
}

/// Waits for a response, which must decode as the response type of `method`. Returns its header.
fn wait_for_header(
    world: &mut TestCluster,
    id: u64,
    method: Method,
    call_id: CallId,
) -> Result<Option<pb::ResponseHeader>, Error> {
    Ok(match method {
        Method::Range => world.wait_for_response::<pb::RangeResponse>(id, call_id)?.header,
        Method::Put => world.wait_for_response::<pb::PutResponse>(id, call_id)?.header,
        Method::DeleteRange => {
            world.wait_for_response::<pb::DeleteRangeResponse>(id, call_id)?.header
        }
        Method::Txn => world.wait_for_response::<pb::TxnResponse>(id, call_id)?.header,
        Method::Compact => world.wait_for_response::<pb::CompactionResponse>(id, call_id)?.header,
        Method::LeaseGrant => {
            world.wait_for_response::<pb::LeaseGrantResponse>(id, call_id)?.header
        }
        Method::LeaseTimeToLive => {
            world.wait_for_response::<pb::LeaseTimeToLiveResponse>(id, call_id)?.header
        }
        Method::HashKv => world.wait_for_response::<pb::HashKvResponse>(id, call_id)?.header,
        _ => world.wait_for_response::<pb::AlarmResponse>(id, call_id)?.header,
    })
}

/// A request for `method`: any bytes, or a well-formed message with fields from the input.
fn generate_request(method: Method, choices: &mut FuzzInput<'_>) -> Bytes {
    if choices.bool() {
        return Bytes::copy_from_slice(choices.bytes(120));
    }

    let encoded = match method {
        Method::Range => generate_range(choices).encode_to_vec(),
        Method::Put => generate_put(choices).encode_to_vec(),
        Method::DeleteRange => generate_delete(choices).encode_to_vec(),
        Method::Txn => generate_txn(choices, 0).encode_to_vec(),
        Method::Compact => generate_compaction(choices).encode_to_vec(),
        Method::LeaseGrant => generate_lease_grant(choices).encode_to_vec(),
        Method::LeaseTimeToLive => generate_time_to_live(choices).encode_to_vec(),
        Method::HashKv => pb::HashKvRequest { revision: generate_number(choices) }.encode_to_vec(),
        _ => generate_alarm(choices).encode_to_vec(),
    };
    Bytes::from(encoded)
}

/// Generates a number that is usually small and occasionally arbitrary.
fn generate_number(choices: &mut FuzzInput<'_>) -> i64 {
    match choices.byte() {
        255 => i64::MIN,
        254 => i64::MAX,
        253 => choices.u64() as i64,
        small => i64::from(small) - 2,
    }
}

fn generate_key(choices: &mut FuzzInput<'_>) -> Bytes {
    Bytes::copy_from_slice(choices.bytes(3))
}

fn generate_range(choices: &mut FuzzInput<'_>) -> pb::RangeRequest {
    pb::RangeRequest {
        key: generate_key(choices),
        range_end: generate_key(choices),
        limit: generate_number(choices),
        revision: generate_number(choices),
        sort_order: i32::from(choices.byte() % 5) - 1,
        sort_target: i32::from(choices.byte() % 7) - 1,
        serializable: choices.bool(),
        keys_only: choices.bool(),
        count_only: choices.bool(),
        min_mod_revision: generate_number(choices),
        max_mod_revision: generate_number(choices),
        min_create_revision: generate_number(choices),
        max_create_revision: generate_number(choices),
    }
}

fn generate_put(choices: &mut FuzzInput<'_>) -> pb::PutRequest {
    pb::PutRequest {
        key: generate_key(choices),
        value: Bytes::copy_from_slice(choices.bytes(20)),
        lease: generate_number(choices),
        prev_kv: choices.bool(),
        ignore_value: choices.one_in(8),
        ignore_lease: choices.one_in(8),
    }
}

fn generate_delete(choices: &mut FuzzInput<'_>) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: generate_key(choices),
        range_end: generate_key(choices),
        prev_kv: choices.bool(),
    }
}

fn generate_txn(choices: &mut FuzzInput<'_>, depth: u32) -> pb::TxnRequest {
    let mut txn = pb::TxnRequest::default();
    for _ in 0..choices.below(3) {
        txn.compare.push(generate_compare(choices));
    }

    for _ in 0..choices.below(4) {
        let op = generate_op(choices, depth);
        let branch = if choices.bool() { &mut txn.success } else { &mut txn.failure };
        branch.push(op);
    }
    txn
}

/// A comparison whose result and target may be out of range, and whose operand may not fit its
/// target.
fn generate_compare(choices: &mut FuzzInput<'_>) -> pb::Compare {
    use pb::compare::TargetUnion;

    let number = generate_number(choices);
    let result = i32::from(choices.byte() % 5);
    let target = i32::from(choices.byte() % 6);
    let key = generate_key(choices);
    let value = generate_key(choices);
    let target_union = match choices.below(6) {
        0 => None,
        1 => Some(TargetUnion::Version(number)),
        2 => Some(TargetUnion::CreateRevision(number)),
        3 => Some(TargetUnion::ModRevision(number)),
        4 => Some(TargetUnion::Value(value)),
        _ => Some(TargetUnion::Lease(number)),
    };
    let range_end = generate_key(choices);

    pb::Compare { result, target, key, target_union, range_end }
}

/// An operation of a transaction that is nested `depth` levels deep. It may be empty.
fn generate_op(choices: &mut FuzzInput<'_>, depth: u32) -> pb::RequestOp {
    use pb::request_op::Request;

    let request = match choices.byte() % 5 {
        0 => Some(Request::RequestRange(generate_range(choices))),
        1 => Some(Request::RequestPut(generate_put(choices))),
        2 => Some(Request::RequestDeleteRange(generate_delete(choices))),
        3 if depth < TXN_DEPTH_MAX => Some(Request::RequestTxn(generate_txn(choices, depth + 1))),
        _ => None,
    };
    pb::RequestOp { request }
}

fn generate_compaction(choices: &mut FuzzInput<'_>) -> pb::CompactionRequest {
    pb::CompactionRequest { revision: i64::from(choices.byte()) - 4, physical: choices.bool() }
}

fn generate_lease_grant(choices: &mut FuzzInput<'_>) -> pb::LeaseGrantRequest {
    // The shift gives TTLs of every magnitude.
    let bits = choices.u64() as i64;
    let shift = choices.byte() % 64;
    pb::LeaseGrantRequest { ttl: bits >> shift, id: generate_number(choices) }
}

fn generate_time_to_live(choices: &mut FuzzInput<'_>) -> pb::LeaseTimeToLiveRequest {
    pb::LeaseTimeToLiveRequest { id: generate_number(choices), keys: choices.bool() }
}

fn generate_alarm(choices: &mut FuzzInput<'_>) -> pb::AlarmRequest {
    pb::AlarmRequest {
        action: i32::from(choices.byte() % 4),
        member_id: choices.u64() % 2,
        alarm: i32::from(choices.byte() % 4),
    }
}

/// Makes files and caches small, so that a new node costs little.
pub(crate) fn small_config(config: &mut Config) {
    config.wal_segment_bytes = 16 << 10;
    config.revlog_segment_bytes = 4 << 10;
    config.cache_bytes = 64 << 10;
    config.snapshot_count = 40;
    config.catch_up_entries = 10;
    config.image_debt_bytes = 512;
    config.image_step_bytes = 256;
}
