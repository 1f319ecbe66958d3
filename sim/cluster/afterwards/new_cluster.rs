//! Members of clusters that come after the one that is judged.

use bytes::Bytes;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::runtime::simulated as world;
use prost::Message;

use super::{LOOK_EVERY, PATIENCE, fail, write};
use crate::checking::promises::hash::HashCheck;
use crate::cluster::addresses::peer_url;
use crate::cluster::command_line;
use crate::cluster::grpc::{Broken, Channel};
use crate::cluster::members::nornd;
use crate::cluster::state::{State, state};
use crate::tracing::history::{Failure, Verdict};
use crate::tracing::record::What;

/// Cluster that a member is to found or to join, as its flags name it.
#[derive(Clone, Copy)]
pub struct Founding<'a> {
    pub token: &'a str,
    pub hosts: &'a [usize],
    /// Whether the cluster exists, and the member joins it.
    pub is_joined: bool,
}

impl Founding<'_> {
    /// The first three machines found a cluster.
    pub fn of_three(token: &str) -> Founding<'_> {
        Founding { token, hosts: &[0, 1, 2], is_joined: false }
    }
}

/// Starts a member on an empty disk.
pub fn begin(state: &State, host: usize, founding: Founding<'_>) {
    world::replace_disk(host);
    start_member(state, host, founding, &[]);
}

/// Starts a member on the disk that it has. `flags`: those that only this start has.
pub fn start_member(state: &State, host: usize, founding: Founding<'_>, flags: &[&str]) {
    let mut args = command_line::of(state, host);
    // (What the old cluster had must still be there to be compared.)
    let left_out = ["--quota", "--initial-cluster", "--auto-compaction"];
    args.retain(|arg| !left_out.iter().any(|start| arg.starts_with(start)));
    let members = founding.hosts.iter().map(|host| format!("n{}={}", host + 1, peer_url(*host)));
    let cluster_state = if founding.is_joined { "existing" } else { "new" };
    args.extend([
        format!("--initial-cluster={}", members.collect::<Vec<_>>().join(",")),
        format!("--initial-cluster-token={}", founding.token),
        format!("--initial-cluster-state={cluster_state}"),
        "--corrupt-check-time=1s".to_owned(),
    ]);
    args.extend(flags.iter().map(|flag| (*flag).to_owned()));
    state.note(What::Start { node: host, life: 0 });
    world::start(host, &format!("{} n{}", founding.token, host + 1), move || async move {
        let ended = nornd(args).await;
        fail("A member of a new cluster does not end by itself.", format!("{ended:?}"));
    });
}

/// Writes to a member as soon as it takes writes.
pub async fn written(host: usize, value: &str) -> Option<Channel> {
    while !state().has_failed() {
        madsim::time::sleep(LOOK_EVERY).await;
        if let Ok(channel) = Channel::open(host, PATIENCE).await
            && write(&channel, value).await.is_ok()
        {
            return Some(channel);
        }
    }
    None
}

/// Whether a cluster has all keys that the judged one had at a revision. `bump`: number that was added to its revisions.
pub async fn has_all(channel: &Channel, revision: i64, bump: i64) -> Verdict {
    let all = read_all(channel, revision + bump).await.map_err(|broken| {
        Failure::new("A restored cluster answers.", format!("revision {revision}: {broken:?}"))
    })?;
    HashCheck::content(0, revision, &all.kvs, &state().raft.borrow().model)
}

pub async fn read_all(channel: &Channel, revision: i64) -> Result<pb::RangeResponse, Broken> {
    let (key, range_end) = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    let r = pb::RangeRequest { key, range_end, revision, ..Default::default() };
    let all = channel.call(Method::Range, r.encode_to_vec().into(), PATIENCE, false).await?;
    Ok(pb::RangeResponse::decode(all).expect("a range"))
}
