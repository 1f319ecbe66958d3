//! A host that was written for the released input and output types.

#![allow(deprecated)]

use bytes::Bytes;
use norn_node::{
    CallId, Config, Credentials, Error, Host, Input, Method, Node, NodeEvent, NodeInput, Ports,
    StreamId, Time, TurnEvent,
};
use norn_raft::Message;
use norn_storage::MemDisk;
use prost::Message as _;

use crate::world::{put_request, watch_request};

#[derive(Default)]
struct OldPorts {
    replies: usize,
    watch_responses: usize,
    /// Numbers of completions, replies and watch responses that `witness` has seen.
    witnessed: (usize, usize, usize),
}

impl Ports for OldPorts {
    fn send(&mut self, _: Vec<Message>) {}

    fn reply(&mut self, _: CallId, result: Result<Bytes, Error>) {
        result.unwrap();
        self.replies += 1;
    }

    fn watch(&mut self, _: StreamId, _: Bytes) {
        self.watch_responses += 1;
    }

    fn event(&mut self, _: NodeEvent) {}

    fn witness(&mut self, event: TurnEvent<'_>) {
        match event {
            TurnEvent::Done(_) => self.witnessed.0 += 1,
            TurnEvent::Looked => {}
            TurnEvent::Ready(ready) => {
                self.witnessed.1 += ready.replies.len();
                self.witnessed.2 += ready.watch.len();
            }
        }
    }
}

#[test]
fn released_types_still_drive_a_node() {
    let mut disk = MemDisk::new();
    let config = Config::new("n1", "http://n1:2380");
    let reader = disk.clone();
    let node = Node::open(&mut disk, reader, config, Time::default()).unwrap();
    let mut host = Host::new(node, disk);
    let mut ports = OldPorts::default();

    let stream = StreamId(1);
    let body = put_request("k", "v").encode_to_vec().into();
    let inputs = [
        Input::WatchOpen { stream, by: Credentials::None },
        Input::WatchRequest { stream, body: watch_request("k", "", 0) },
        Input::Call { token: CallId(1), method: Method::Put, body, by: Credentials::None },
    ];

    for (input, ms) in inputs.into_iter().zip(1..) {
        host.turn(Time::from_ms(ms), [input], &mut ports);
    }

    let (completions, replies, watch_responses) = ports.witnessed;
    assert_eq!((ports.replies, ports.watch_responses, replies, watch_responses), (1, 2, 1, 2));
    assert!(completions > 0);
    assert!(matches!(Input::peer_down(7).into(), NodeInput::PeerDown { peer: 7 }));
    assert!(matches!(Input::partial_append(7).into(), NodeInput::PartialAppend { peer: 7 }));
}
