//! Clients that write each key once and read it, and the model of what may become of their writes.

use bytes::Bytes;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::faults::{Call, FaultyCluster, Outcome};
use super::transactions::is_refusal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Unknown,
    Refused,
    Acknowledged { revision: i64 },
}

struct Write {
    request: pb::PutRequest,
    pending: Option<Call>,
    fate: Fate,
}

/// A linearizable read that began after its key's write was acknowledged.
struct Read {
    call: Call,
    value: Bytes,
}

#[derive(Default)]
pub(super) struct Writes {
    writes: Vec<Write>,
    reads: Vec<Read>,
}

impl Writes {
    /// Begins a write, and returns its value, which no other write has.
    pub(super) fn put(&mut self, faulty: &mut FaultyCluster, member: u64) -> Bytes {
        let number = self.writes.len();
        let padding = *faulty.rng.pick(&[0, 30, 300]);
        let request = pb::PutRequest {
            key: format!("key-{number:04}").into(),
            value: format!("value-{number:04}{:.<padding$}", "").into(),
            ..Default::default()
        };

        faulty.record("put at", member);
        let pending = Some(faulty.call(member, Method::Put, &request));

        let value = request.value.clone();
        self.writes.push(Write { request, pending, fate: Fate::Unknown });
        value
    }

    /// Reads the write that was acknowledged last, which a stale member is most likely to lack.
    fn get(&mut self, faulty: &mut FaultyCluster, member: u64) {
        let revision = |write: &&Write| match write.fate {
            Fate::Acknowledged { revision } => Some(revision),
            _ => None,
        };
        let acknowledged = self.writes.iter().filter(|write| revision(write).is_some());
        let Some(Write { request, .. }) = acknowledged.max_by_key(revision) else { return };

        faulty.record("get at", member);
        let range = pb::RangeRequest { key: request.key.clone(), ..Default::default() };
        let call = faulty.call(member, Method::Range, &range);
        self.reads.push(Read { call, value: request.value.clone() });
    }

    /// Takes one random step of a client, or of the cluster.
    pub(super) fn step(&mut self, faulty: &mut FaultyCluster) {
        let member = faulty.draw_member();
        let last_call = self.writes.last().and_then(|write| write.pending);

        match (faulty.rng.below(30), last_call) {
            (0..9, _) => _ = self.put(faulty, member),
            (9..12, _) => self.get(faulty, member),
            (12, Some(call)) => faulty.abandon(call),
            _ => faulty.step(),
        }
        self.collect_responses(faulty);
    }

    pub(super) fn collect_responses(&mut self, faulty: &mut FaultyCluster) {
        for write in &mut self.writes {
            let Some(call) = write.pending else { continue };

            write.fate = match faulty.poll(call) {
                Outcome::Pending => continue,
                Outcome::Response(Ok(body)) => {
                    let header = pb::PutResponse::decode(body).unwrap().header.unwrap();
                    Fate::Acknowledged { revision: header.revision }
                }
                Outcome::Response(Err(error)) if is_refusal(&error) => Fate::Refused,
                Outcome::Response(Err(_)) | Outcome::Lost => Fate::Unknown,
            };
            write.pending = None;
        }

        self.reads.retain(|read| match faulty.poll(read.call) {
            Outcome::Pending => true,
            Outcome::Response(Ok(body)) => {
                let found = pb::RangeResponse::decode(body).unwrap().kvs.pop();
                assert_eq!(found.map(|kv| kv.value).as_ref(), Some(&read.value), "a stale read");
                false
            }
            Outcome::Response(Err(_)) | Outcome::Lost => false,
        });
    }

    /// Ends the faults, and compares the keys of every member with the fates of the writes.
    pub(super) fn check(mut self, faulty: &mut FaultyCluster) {
        faulty.heal();

        let writes = self.writes.iter().filter_map(|write| write.pending);
        let pending: Vec<Call> = writes.chain(self.reads.iter().map(|read| read.call)).collect();
        faulty.settle(&pending);
        self.collect_responses(faulty);

        let all = pb::RangeRequest {
            key: "key-".into(),
            range_end: "key.".into(),
            serializable: true,
            ..Default::default()
        };
        for member in faulty.members.clone() {
            let stored: pb::RangeResponse = faulty.call_and_wait(member, Method::Range, &all);
            faulty.steps.record("keys", stored.count.cast_unsigned());

            for write in &self.writes {
                write.check(&stored);
            }
        }
    }
}

impl Write {
    fn check(&self, stored: &pb::RangeResponse) {
        let Write { request, fate, .. } = self;
        let Some(kv) = stored.kvs.iter().find(|kv| kv.key == request.key) else {
            return assert!(!matches!(fate, Fate::Acknowledged { .. }), "{request:?} is lost");
        };

        assert_eq!(kv.value, request.value);
        assert_eq!(kv.version, 1, "{:?} was applied more than once", kv.key);
        match fate {
            Fate::Unknown => {}
            Fate::Refused => panic!("{:?} was refused, and is applied", kv.key),
            Fate::Acknowledged { revision } => assert_eq!(kv.mod_revision, *revision),
        }
    }
}
