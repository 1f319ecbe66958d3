//! A large snapshot is sent as segments, and its transfer continues where it has broken.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use norn_faults::relay::{Link, Relay, Verdict};
use norn_storage::FileName;
use norn_storage::revlog::{RevLogOptions, SegmentLayout, TransferId};
use norn_tests::cluster::initial_cluster;
use norn_tests::poll::{until, until_async};
use norn_tests::req::put;
use norn_tests::{Cluster, Server, ServerSetup, files};

use crate::backup_and_repair::salvage::{salvage, snapshot_keys};

const TIMEOUT: Duration = Duration::from_secs(60);
const MEGABYTE: usize = 1 << 20;
const STORE_MEGABYTES: usize = 56;
/// The first request gets this far. Its sender has then had an acknowledgement.
const DELIVERED_BYTES: usize = 44 * MEGABYTE;

/// A learner behind a relay, whose first snapshot has stalled.
struct StalledTransfer {
    leader: Server,
    learner: Server,
    relay: Relay,
    partial_file: PathBuf,
}

impl StalledTransfer {
    async fn start() -> StalledTransfer {
        StalledTransfer::of(STORE_MEGABYTES).await
    }

    /// The relay buffers all that the leader sends beyond [`DELIVERED_BYTES`].
    async fn of(megabytes: usize) -> StalledTransfer {
        let leader = Server::start_with(ServerSetup { name: "n1".into(), ..setup() });
        let voters = initial_cluster(std::slice::from_ref(&leader));

        StalledTransfer::start_from(leader, &voters, megabytes).await
    }

    /// `voters` lists the leader's cluster in the syntax of `--initial-cluster`.
    async fn start_from(leader: Server, voters: &str, megabytes: usize) -> StalledTransfer {
        for key in 0..megabytes {
            let value = format!("{key:04}").repeat(MEGABYTE / 4);
            leader.client().put(put(&key.to_string(), &value)).await.unwrap();
        }

        let mut learner = Server::prepare(ServerSetup { name: "learner".into(), ..setup() });
        let relay = Relay::start(&learner.peer_address(), Link::default()).unwrap();
        hold_first_request(&relay);

        let url = format!("http://{}", relay.address());
        leader.client().member_add(&url, true).await.unwrap();
        learner.setup.existing = true;
        learner.setup.initial_cluster = Some(format!("{voters},learner={url}"));
        learner.setup.flags.push(format!("--initial-advertise-peer-urls={url}"));
        learner.launch();

        let is_long = |file: &PathBuf| {
            file.metadata().is_ok_and(|file| file.len() as usize > DELIVERED_BYTES - 4 * MEGABYTE)
        };
        let partial_file =
            until("the stall", TIMEOUT, || partial_files(&learner).into_iter().find(is_long));
        StalledTransfer { leader, learner, relay, partial_file }
    }

    fn repair_link(&self) {
        self.relay.close_connections();
        self.relay.set_rule(|_| Verdict::Forward);
    }

    /// Stores a list that names the transfer, as the learner does after the last segment.
    fn write_list(&self) {
        let dir_name = self.partial_file.parent().unwrap().file_name().unwrap().to_str().unwrap();
        let id = TransferId::of_dir(&FileName::new("member/rev"), dir_name).unwrap();
        let list = SegmentLayout::new(RevLogOptions::default()).finish(id);

        let file = format!("member/snap/{:016x}.snap.db", id.index);
        fs::write(self.learner.data_dir().join(file), list.encode()).unwrap();
    }

    /// Waits until the learner has the leader's data. Returns the number of transfers.
    async fn finish(mut self) -> usize {
        self.learner.wait_ready();
        self.leader.wait_log("resuming database snapshot");
        self.leader.wait_log("sent database snapshot");
        until("the removal of all transfers", TIMEOUT, || {
            transfer_dirs(&self.learner).is_empty().then_some(())
        });

        // A learner does not serve HashKV.
        let id = self.learner.client().status().await.unwrap().header.unwrap().member_id;
        let client = self.leader.client();
        until_async("the promotion", TIMEOUT, async || client.member_promote(id).await.ok()).await;

        let transfers = self.leader.count_lines("sending database snapshot");
        Cluster { servers: vec![self.leader, self.learner] }.assert_same_hash().await;
        transfers
    }
}

fn setup() -> ServerSetup {
    let setup = ServerSetup::default().flag("--unsafe-no-fsync").flag("--memory-budget=64MiB");

    setup.flag("--strict-reconfig-check=false")
}

fn hold_first_request(relay: &Relay) {
    let delivered = AtomicUsize::new(0);

    relay.set_rule(move |chunk| {
        if !chunk.is_from_dialer || !chunk.head.contains("/norn/segments/") {
            return Verdict::Forward;
        }
        if delivered.load(Ordering::Relaxed) >= DELIVERED_BYTES {
            return Verdict::Hold;
        }

        delivered.fetch_add(chunk.len, Ordering::Relaxed);
        Verdict::Forward
    });
}

fn partial_files(server: &Server) -> Vec<PathBuf> {
    let first_segment = "0000000000000000-0000000000000000-00000000.seg";

    transfer_dirs(server).iter().map(|dir| dir.join(first_segment)).collect()
}

fn transfer_dirs(server: &Server) -> Vec<PathBuf> {
    let dir = server.data_dir().join("member");

    let names = files::list(&dir).into_iter();
    let received = names.filter(|name| name.to_string_lossy().starts_with("rev.received-"));
    received.map(|name| dir.join(name)).collect()
}

#[tokio::test]
async fn received_segments_become_the_store_without_a_copy() {
    let mut transfer = StalledTransfer::start().await;
    // While this handle is open, no other file can get its inode.
    let received = fs::File::open(&transfer.partial_file).unwrap();
    let segment_name = transfer.partial_file.file_name().unwrap();
    let in_store = transfer.learner.data_dir().join("member/rev").join(segment_name);

    transfer.repair_link();
    transfer.learner.wait_log("applied snapshot");

    assert_eq!(in_store.metadata().unwrap().ino(), received.metadata().unwrap().ino());
}

#[tokio::test]
async fn after_a_broken_connection() {
    let transfer = StalledTransfer::start().await;

    transfer.repair_link();

    assert_eq!(transfer.finish().await, 1);
}

#[tokio::test]
async fn after_a_proxy_has_lost_its_large_buffer() {
    let transfer = StalledTransfer::of(2 * STORE_MEGABYTES).await;

    transfer.repair_link();

    assert_eq!(transfer.finish().await, 1);
}

#[tokio::test]
async fn after_the_receiver_was_killed() {
    let mut transfer = StalledTransfer::start().await;

    transfer.learner.kill();
    transfer.repair_link();
    transfer.learner.launch();

    assert_eq!(transfer.finish().await, 1);
}

#[tokio::test]
async fn transfer_of_a_former_leader_ends_within_its_segment() {
    // Under load, the large puts must not cause an election.
    let mut cluster = Cluster::start_with(2, &setup().flag("--election-timeout=5000"));
    let voters = initial_cluster(&cluster.servers);
    let leader = cluster.leader().await;
    let leader = cluster.servers.remove(leader);
    let mut transfer = StalledTransfer::start_from(leader, &voters, STORE_MEGABYTES).await;

    let successor = cluster.servers[0].client();
    let successor_id = successor.status().await.unwrap().header.unwrap().member_id;
    transfer.leader.client().move_leader(successor_id).await.unwrap();

    let term = successor.status().await.unwrap().raft_term;
    transfer.learner.wait_log(&format!("became follower at term {term}"));
    transfer.relay.set_rule(|_| Verdict::Forward);

    transfer.leader.wait_log("failed to send database snapshot");
    transfer.learner.wait_log("applied snapshot");
    assert_eq!(transfer.leader.count_lines("sent database snapshot"), 0);
}

#[tokio::test]
async fn not_from_a_damaged_file() {
    let mut transfer = StalledTransfer::start().await;
    transfer.learner.kill();

    let file = fs::File::options().write(true).open(&transfer.partial_file).unwrap();
    file.write_all_at(b"damage", 2 * MEGABYTE as u64).unwrap();
    transfer.repair_link();
    transfer.learner.launch();

    assert_eq!(transfer.finish().await, 2);
}

#[tokio::test]
async fn after_a_crash_between_the_list_and_the_wal() {
    let mut transfer = StalledTransfer::start().await;
    transfer.learner.kill();
    transfer.write_list();

    transfer.repair_link();
    transfer.learner.launch();

    assert_eq!(transfer.finish().await, 1);
}

#[tokio::test]
async fn salvage_reads_received_segments() {
    let mut transfer = StalledTransfer::start().await;
    transfer.repair_link();
    transfer.learner.wait_log("applied snapshot");
    transfer.learner.terminate();

    // Return to the moment at which the old store is gone, and the new one is not renamed yet.
    let store = transfer.learner.data_dir().join("member/rev");
    let segment = &transfer.partial_file;
    fs::create_dir(segment.parent().unwrap()).unwrap();
    fs::rename(store.join(segment.file_name().unwrap()), segment).unwrap();
    fs::remove_dir_all(store).unwrap();
    transfer.write_list();

    let (output, snapshot) = salvage(&transfer.learner, &[]);
    output.ok();
    assert_eq!(snapshot_keys(&snapshot).len(), STORE_MEGABYTES);
}
