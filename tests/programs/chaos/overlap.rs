//! A disk fault on one member, while a follower that the quorum then needs lags, repairs its store
//! or is cut off from the leader.

use std::fs;

use norn_tests::req::put;

use crate::chaos::faults::{end_disk_fault, inject_disk_fault};
use crate::chaos::problem::{Problem, eventually};
use crate::chaos::run::Run;
use crate::chaos::schedule::{Degradation, DiskFault, minority};
use crate::chaos::verdict::Impact;

/// Entries that a follower misses. With the small values of `--snapshot-count`, it then needs a
/// snapshot.
const MISSED_WRITES: usize = 120;

pub(crate) async fn run(
    run: &mut Run,
    fault: DiskFault,
    degradation: Degradation,
) -> Result<(), Problem> {
    let faulty = run.resolve(fault.targets);
    let leader = run.leadership.leader;
    let count = run.members.count();
    let others = (0..count).filter(|member| *member != leader && !faulty.contains(member));
    // The first has the degradation. With the rest down, every quorum has it or the faulty member.
    let others: Vec<usize> = others.take(minority(count)).collect();
    let member = others[0];
    let spares = &others[1..];

    run.members.kill(spares).await;
    run.down.clone_from(&others);
    if degradation == Degradation::IsCutOff {
        run.members.cut_link(member, leader);
    } else {
        run.members.kill(&[member]).await;
        let client = run.healthy_client();
        for _ in 0..MISSED_WRITES {
            eventually("a write", run.timeout, async || client.put(put("missed", "")).await)
                .await?;
        }
    }
    run.end_step("degradation", Impact::None).await?;

    let disks = inject_disk_fault(run, fault, faulty).await?;
    // etcd's operator could not replace a member without a quorum, so there it only lags.
    if degradation == Degradation::Repairs && !run.members.system.is_etcd() {
        lose_store(run, member).map_err(Problem::io("damage a store"))?;
    }
    if degradation != Degradation::IsCutOff {
        run.start(member).await?;
    }
    run.end_step("overlap", Impact::QuorumLoss).await?;

    run.members.isolate(&[]);
    run.down = spares.to_vec();
    end_disk_fault(run, disks).await?;
    for spare in spares {
        run.start(*spare).await?;
    }
    run.end_step("start", Impact::None).await.map(drop)
}

/// Leaves a member that can rebuild its store only from a peer.
fn lose_store(run: &mut Run, member: usize) -> std::io::Result<()> {
    let server = run.members.server(member);
    server.kill();
    fs::write(server.data_dir().join("member/rev/checkpoint"), "corrupt")?;
    fs::write(server.data_dir().join("member/wal/norn-imported"), "")
}
