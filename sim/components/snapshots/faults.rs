//! What may happen to a transfer: to its link, its receiver, its sender, and the files of both.

use std::time::Duration;

use madsim::time::{sleep, timeout};
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_proto::nornpb::{ScrubRequest, ScrubResponse};
use norn_server::platform::runtime::simulated::{self as world, Corruption, Host};
use norn_storage::{Disk as _, DiskOp, DiskRead as _, FileName, MemDisk};

use super::{CALL_TIMEOUT, Episode, MEMBERS, call};
use crate::cluster_tier::channel::{Channel, Rpc};

/// The durations of a fault, in milliseconds: none, and around the timeouts of an election, of a
/// connection and of a silent transfer.
const DURATIONS_MS: [u64; 6] = [0, 300, 1_000, 2_000, 5_000, 10_000];

#[derive(Clone, Copy, Debug)]
enum Fault {
    ResetConnections,
    SilenceConnections,
    Partition,
    CorruptData,
    PauseReceiver,
    RestartReceiver,
    DamageReceivedPart,
    FillReceiver,
    FailReceiverDisk,
    RestartSender,
    DamageSender,
    MoveLeader,
    /// The sender gets newer keys, and rewrites the files that it is sending.
    RewriteSender,
}

const FAULTS: [Fault; 13] = [
    Fault::ResetConnections,
    Fault::SilenceConnections,
    Fault::Partition,
    Fault::CorruptData,
    Fault::PauseReceiver,
    Fault::RestartReceiver,
    Fault::DamageReceivedPart,
    Fault::FillReceiver,
    Fault::FailReceiverDisk,
    Fault::RestartSender,
    Fault::DamageSender,
    Fault::MoveLeader,
    Fault::RewriteSender,
];

impl Episode<'_> {
    /// Injects one fault, or two at once, and ends them after a while.
    pub(super) async fn inject_fault(&mut self) {
        let sender = self.draw_sender();

        for _ in 0..self.rng.between(1, 2) {
            let fault = *self.rng.pick(&FAULTS);
            self.steps.note(format!("{fault:?}, with the sender n{}", sender + 1));
            self.begin_fault(fault, sender).await;
        }

        let duration_ms = self.rng.pick(&DURATIONS_MS) * self.rng.between(80, 120) / 100;
        sleep(Duration::from_millis(duration_ms)).await;

        self.steps.note("the faults end".to_owned());
        world::heal_links();
        for host in 0..MEMBERS {
            world::corrupt_next(host, self.receiver, None);
            world::disk_of(host).limit_bytes(None);

            if world::is_running(host) {
                world::resume(host);
            } else {
                self.start(host);
            }
        }
    }

    /// The leader sends a snapshot, but a repair may ask any peer.
    fn draw_sender(&mut self) -> Host {
        let peer = (self.receiver + self.rng.between(1, 2) as usize) % MEMBERS;
        let leader = self.leader();

        if leader != self.receiver && self.rng.chance_permille(800) { leader } else { peer }
    }

    async fn begin_fault(&mut self, fault: Fault, sender: Host) {
        let receiver = self.receiver;

        match fault {
            Fault::ResetConnections => world::reset_connections(sender, receiver),
            Fault::SilenceConnections => world::silence_connections(sender, receiver),
            Fault::Partition => world::cut([(sender, receiver), (receiver, sender)]),
            Fault::CorruptData => {
                world::corrupt_next(sender, receiver, Some(Corruption::new(self.rng.next())));
            }
            Fault::PauseReceiver if world::is_running(receiver) => world::pause(receiver),
            Fault::PauseReceiver => {}
            Fault::RestartReceiver => self.kill(receiver),
            Fault::DamageReceivedPart => {
                self.kill(receiver);
                self.damage_received_part();
            }
            Fault::FillReceiver => {
                let disk = world::disk_of(receiver);
                disk.limit_bytes(Some(disk.used_bytes() + self.rng.below(10_000)));

                // The space is checked when a transfer begins.
                if self.rng.chance_permille(500) {
                    world::reset_connections(sender, receiver);
                }
            }
            Fault::FailReceiverDisk => world::disk_of(receiver).fail_sync(self.rng.between(1, 6)),
            Fault::RestartSender => self.kill(sender),
            Fault::DamageSender => self.damage_sender(sender).await,
            Fault::MoveLeader => {
                let third = (0..MEMBERS).find(|host| ![sender, receiver].contains(host));
                let target_id = self.observations.borrow().member_ids[third.expect("a third")];

                call::<()>(sender, Method::MoveLeader, &pb::MoveLeaderRequest { target_id }).await;
            }
            Fault::RewriteSender => {
                self.write_keys(8).await;

                let revision = self.acknowledged.len() as i64;
                let compaction = pb::CompactionRequest { revision, physical: false };
                call::<()>(sender, Method::Compact, &compaction).await;
                call::<()>(sender, Method::Defragment, &pb::DefragmentRequest {}).await;
            }
        }
    }

    /// Damages a file of a transfer, which is in a directory beside the store.
    fn damage_received_part(&mut self) {
        let disk = world::disk_of(self.receiver);
        let store = FileName::new("member/rev");

        let is_transfer = |dir: &FileName| dir.base().starts_with("rev.");
        let transfers = files_in(&disk, &store.parent()).into_iter().filter(is_transfer);
        let files: Vec<_> = transfers.flat_map(|dir| files_in(&disk, &dir)).collect();

        let Some((file, offset)) = self.draw_byte(&disk, &files) else { return };
        match self.rng.below(3) {
            0 => _ = disk.clone().execute(&DiskOp::SetLen { file, len: offset }),
            _ => _ = disk.flip_bit(&file, offset, 0),
        }
    }

    /// Flips a bit in the sender's store. Half of the time a scrub finds it before a transfer does.
    async fn damage_sender(&mut self, sender: Host) {
        if std::mem::replace(&mut self.has_damaged_sender, true) {
            return;
        }

        let disk = world::disk_of(sender);
        let mut files = files_in(&disk, &FileName::new("member/rev"));
        files.retain(|file| file.base().ends_with(".seg"));

        let Some((file, offset)) = self.draw_byte(&disk, &files) else { return };
        disk.flip_bit(&file, offset, 0);

        if self.rng.chance_permille(500)
            && let Ok(channel) = Channel::open(sender, CALL_TIMEOUT).await
        {
            let scrub = channel.request::<ScrubResponse>(Rpc::SCRUB, &ScrubRequest {});
            _ = timeout(CALL_TIMEOUT, scrub).await;
        }
    }

    fn draw_byte(&mut self, disk: &MemDisk, files: &[FileName]) -> Option<(FileName, u64)> {
        let file = files.get(self.rng.below(files.len().max(1) as u64) as usize)?.clone();
        let len = disk.len(&file).ok()?.filter(|len| *len > 0)?;
        let offset = self.rng.below(len);

        self.steps.note(format!("damage at byte {offset} of {file}"));
        Some((file, offset))
    }
}

pub(super) fn files_in(disk: &MemDisk, dir: &FileName) -> Vec<FileName> {
    disk.list(dir).unwrap_or_default().iter().map(|name| dir.join(name)).collect()
}
