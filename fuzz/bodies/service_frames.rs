//! The content of the frames that a service's port accepts.
//!
//! The input is a series of contents, each after its length in one byte. A client's requests go to
//! a member, which must respond to each once and go on. A member's messages are only decoded,
//! because Raft trusts its peers.

use std::time::Duration;

use norn_replica::member::{
    Identity, Input, Member, Output, Peer, PeerMessage, Program, Request, Settings,
};
use norn_replica::{NodeId, Service};
use norn_storage::MemDisk;

const HEARTBEAT: Duration = Duration::from_millis(100);
/// They outlast a wait.
const TICKS_MAX: u32 = 120;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Sum(u8);

impl Service for Sum {
    type Command = u8;
    type Output = u8;
    type Query = ();
    type Answer = u8;

    fn apply(&mut self, summand: u8, _now: Duration) -> u8 {
        self.0 = self.0.wrapping_add(summand);
        self.0
    }

    fn query(&self, (): ()) -> u8 {
        self.0
    }
}

pub fn body(mut bytes: &[u8]) {
    let mut requests = Vec::new();

    while let Some((len, rest)) = bytes.split_first() {
        let content;
        (content, bytes) = rest.split_at(rest.len().min(usize::from(*len)));

        check_message(content);
        requests.extend(postcard::from_bytes::<(u64, Request)>(content).ok());
    }

    if !requests.is_empty() {
        serve(requests.into_iter().map(|(_, request)| request).collect());
    }
}

/// A member that passes a message on must not change it.
fn check_message(content: &[u8]) {
    let Some(message) = PeerMessage::decode(&content.to_vec().into()) else { return };
    let encode = |message: &PeerMessage| {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);

        assert_eq!(bytes.len(), message.encoded_len());
        bytes
    };

    let copy = PeerMessage::decode(&encode(&message).into()).expect("it reads its own messages");
    assert_eq!(encode(&copy), encode(&message));
}

fn serve(requests: Vec<Request>) {
    let mut disk = MemDisk::new();
    let identity = Identity::of_new_group(Peer { id: NodeId(1), address: "a:1".to_owned() }, 1);

    let mut settings = Settings::new(1, HEARTBEAT);
    settings.replica.wal.segment_bytes = 4096;
    let mut member =
        Member::create(&mut disk, Program::of::<Sum>(), &identity, settings, Duration::ZERO)
            .expect("the disk is empty");

    let mut waiting: Vec<usize> = (0..requests.len()).collect();
    let numbered = requests.into_iter().enumerate();
    let mut inputs: Vec<_> = numbered.map(|(at, request)| Input::Request(at, request)).collect();

    for tick in 0..TICKS_MAX {
        let outputs = member.turn(inputs.drain(..), &mut disk, HEARTBEAT * tick);

        for output in outputs.expect("no request stops a member") {
            if let Output::Respond(number, _) = output {
                let at = waiting.binary_search(&number).expect("a request has one response");
                waiting.remove(at);
            }
        }

        while let Some(job) = member.take_job(|_| true) {
            inputs.push(Input::Finished(Box::new(job.run(&disk, || Duration::ZERO))));
        }
        if waiting.is_empty() {
            break;
        }
    }
    assert!(waiting.is_empty(), "requests {waiting:?} have no response");
}
