//! Arbitrary protobuf bytes as requests: as log commands that are decoded and encoded, and as calls
//! to a running node.

use bytes::Bytes;
use norn_node::{Command, CommandError, Config, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use crate::choices::FuzzInput;
use crate::memory;
use crate::world::TestCluster;

/// Decodes a command of the log, or makes calls. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    if !choices.one_in(4) {
        check_command(choices.rest());
    } else {
        check_calls(&mut choices);
    }
}

/// Decodes a command and encodes it again. Norn's decoder and the generated message must agree on
/// the new bytes.
fn check_command(bytes: &[u8]) {
    let body = Bytes::copy_from_slice(bytes);
    // The factor 512 is for empty fields: two bytes can become a struct of a few hundred.
    let decoded = memory::with_limit(bytes.len(), 512, 16 << 10, || Command::decode(body.clone()));
    let whole = pb::InternalRaftRequest::decode(body);
    match decoded {
        Ok((header, command)) => {
            let again = command.encode(&header);
            assert_eq!(Command::decode(again.clone()), Ok((header.clone(), command.clone())));
            let message = pb::InternalRaftRequest::decode(again).expect("our own encoding");
            let head = message.header.clone().unwrap_or_default();
            assert_eq!((head.id, head.auth_revision), (header.id, header.auth_revision));
            assert_same_field(&command, &message);
        }
        Err(CommandError::Empty) => {
            // An empty command has no field that we know. It may have others.
            if let Ok(whole) = whole {
                assert!(whole.put.is_none() && whole.txn.is_none() && whole.alarm.is_none());
            }
        }
        Err(CommandError::Malformed(_)) => {}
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

/// Makes calls to a single-node cluster. The node responds to each with the right message type and
/// keeps serving. A rejected call changes nothing.
fn check_calls(choices: &mut FuzzInput<'_>) {
    let mut world = TestCluster::new(1, small_config);
    let id = world.run_until_serving();
    let mut count = 0;
    while !choices.is_done() && count < 12 {
        count += 1;
        let (method, request) = generate_call(choices);
        let before = world.node(id).store().current();
        match method {
            Method::Range => {
                check_call(
                    &mut world,
                    id,
                    method,
                    request,
                    |r: pb::RangeResponse| r.header,
                    before,
                );
            }
            Method::Put => {
                check_call(&mut world, id, method, request, |r: pb::PutResponse| r.header, before);
            }
            Method::DeleteRange => {
                check_call(
                    &mut world,
                    id,
                    method,
                    request,
                    |r: pb::DeleteRangeResponse| r.header,
                    before,
                );
            }
            Method::Txn => {
                check_call(&mut world, id, method, request, |r: pb::TxnResponse| r.header, before);
            }
            Method::Compact => {
                check_call(
                    &mut world,
                    id,
                    method,
                    request,
                    |r: pb::CompactionResponse| r.header,
                    before,
                );
            }
            Method::LeaseGrant => {
                check_call(
                    &mut world,
                    id,
                    method,
                    request,
                    |r: pb::LeaseGrantResponse| r.header,
                    before,
                );
            }
            Method::LeaseTimeToLive => {
                check_call(
                    &mut world,
                    id,
                    method,
                    request,
                    |r: pb::LeaseTimeToLiveResponse| r.header,
                    before,
                );
            }
            Method::HashKv => {
                check_call(
                    &mut world,
                    id,
                    method,
                    request,
                    |r: pb::HashKvResponse| r.header,
                    before,
                );
            }
            _ => {
                check_call(
                    &mut world,
                    id,
                    method,
                    request,
                    |r: pb::AlarmResponse| r.header,
                    before,
                );
            }
        }
    }
    // The calls may have raised an alarm, and the node refuses writes while it lasts.
    if world.node(id).alarms().next().is_none() {
        world.put(id, "still", "here");
        assert_eq!(world.get(id, "still").as_deref(), Some("here"));
    }
}

fn check_call<M: Message + Default>(
    world: &mut TestCluster,
    id: u64,
    method: Method,
    request: Bytes,
    header: impl Fn(M) -> Option<pb::ResponseHeader>,
    before: i64,
) {
    let token = world.start_call_bytes(id, method, request);
    let reply = world.wait_for_response::<M>(id, token);
    let after = world.node(id).store().current();
    match reply {
        Ok(reply) => {
            let header = header(reply).expect("every reply has a header");
            assert_eq!(header.member_id, id);
            assert!(
                before <= header.revision && header.revision <= after,
                "{method:?}: {header:?}"
            );
        }
        Err(error) => {
            assert!(!error.to_string().is_empty());
            assert_eq!(before, after, "{method:?} was refused ({error}) and changed something");
        }
    }
}

/// A method and its request: any bytes, or a valid request with fields from the input.
fn generate_call(choices: &mut FuzzInput<'_>) -> (Method, Bytes) {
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
    let method = METHODS[choices.below(METHODS.len())];
    if choices.bool() {
        return (method, Bytes::copy_from_slice(choices.bytes(120)));
    }
    let bytes = match method {
        Method::Range => generate_range(choices).encode_to_vec(),
        Method::Put => generate_put(choices).encode_to_vec(),
        Method::DeleteRange => generate_delete(choices).encode_to_vec(),
        Method::Txn => generate_txn(choices, 0).encode_to_vec(),
        Method::Compact => {
            let revision = i64::from(choices.byte()) - 4;
            pb::CompactionRequest { revision, physical: choices.bool() }.encode_to_vec()
        }
        Method::LeaseGrant => {
            let ttl = choices.u64() as i64 >> (choices.byte() % 64);
            let id = generate_number(choices);
            pb::LeaseGrantRequest { ttl, id }.encode_to_vec()
        }
        Method::LeaseTimeToLive => {
            pb::LeaseTimeToLiveRequest { id: generate_number(choices), keys: choices.bool() }
                .encode_to_vec()
        }
        Method::HashKv => pb::HashKvRequest { revision: generate_number(choices) }.encode_to_vec(),
        _ => pb::AlarmRequest {
            action: i32::from(choices.byte() % 4),
            member_id: choices.u64() % 2,
            alarm: i32::from(choices.byte() % 4),
        }
        .encode_to_vec(),
    };
    (method, Bytes::from(bytes))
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
    use pb::compare::TargetUnion;
    use pb::request_op::Request;
    let mut request = pb::TxnRequest::default();
    for _ in 0..choices.below(3) {
        let value = generate_number(choices);
        request.compare.push(pb::Compare {
            result: i32::from(choices.byte() % 5),
            target: i32::from(choices.byte() % 6),
            key: generate_key(choices),
            target_union: [
                None,
                Some(TargetUnion::Version(value)),
                Some(TargetUnion::CreateRevision(value)),
                Some(TargetUnion::ModRevision(value)),
                Some(TargetUnion::Value(generate_key(choices))),
                Some(TargetUnion::Lease(value)),
            ][choices.below(6)]
            .clone(),
            range_end: generate_key(choices),
        });
    }
    for _ in 0..choices.below(4) {
        let op = match choices.byte() % 5 {
            0 => Some(Request::RequestRange(generate_range(choices))),
            1 => Some(Request::RequestPut(generate_put(choices))),
            2 => Some(Request::RequestDeleteRange(generate_delete(choices))),
            3 if depth < 3 => Some(Request::RequestTxn(generate_txn(choices, depth + 1))),
            _ => None,
        };
        let op = pb::RequestOp { request: op };
        if choices.bool() { request.success.push(op) } else { request.failure.push(op) }
    }
    request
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
