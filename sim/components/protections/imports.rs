//! Members take over the directories of etcd, whose databases have no checksums. One may have a
//! wrong value, each may have its own salt for a password, and one may lag behind.
//!
//! A sound member must never be contradicted. A damaged one must not serve before it is compared,
//! and must repair itself, whatever interrupts that, unless its only witnesses are copies.

use std::time::Duration;

use bytes::Bytes;
use madsim::time::{sleep, timeout};
use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;
use norn_node::Config;
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Host};
use norn_storage::{Disk as _, DiskOp, DiskRead as _};

use super::Episode;
use super::cluster::{CALL_TIMEOUT, Cluster, POLL_INTERVAL, Retention};
use crate::cluster_tier::channel::Channel;
use crate::components::protocols::Check;

pub(super) const EPISODE: Episode = Episode {
    name: "imports",
    invariant: "The comparison of hashes repairs a damaged member, and never harms a sound one.",
    run: |rng, steps| Box::pin(run(rng, steps)),
};

const MEMBERS: usize = 3;
const SOUND: Host = 0;
/// A member with sound data, which may lag.
const SECOND: Host = 1;
const DAMAGED: Host = 2;

const KEY: &str = "balance";
const RIGHT: &str = "amount-1000";
const WRONG: &str = "amount-9000";
/// The beginning of a bcrypt hash of cost 4. The salt follows.
const HASH_PREFIX: &[u8] = b"$2a$04$";
const CHECKSUM_BYTES: usize = 32;

const CONTRADICTED_LINE: &str = "a majority contradicts this member";
const DIFFERENCE_LINE: &str = "hold different data";
/// Time in which a wrong verdict would have been reached.
const OBSERVATION_TIME: Duration = Duration::from_secs(12);
const FAULTS_MAX: u64 = 2;
/// It outlasts the timeout of a request for a hash.
const LONG_FAULT_MS: u64 = 7_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Story {
    NoDamage,
    /// The damaged member is the last to start.
    DamagedLast,
    /// Likewise, but an earlier version has imported its store.
    Diverged,
    /// The damaged member leads, and sends a snapshot before the sound one is back.
    DamagedLeads,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    CrashDamaged,
    FillDamaged,
    CrashPeer,
    PausePeer,
}

async fn run(mut rng: Rng, steps: Steps) -> Check {
    let story =
        *rng.pick(&[Story::NoDamage, Story::DamagedLast, Story::Diverged, Story::DamagedLeads]);
    steps.note(format!("{story:?}"));

    let retention = if story == Story::DamagedLeads { Retention::Little } else { Retention::All };
    let mut cluster = Cluster::begin(rng, steps, MEMBERS, retention);
    prepare_directories(&mut cluster, story).await?;

    match story {
        Story::NoDamage => check_no_difference(&cluster).await?,
        Story::DamagedLeads => let_damaged_lead(&cluster).await?,
        Story::DamagedLast | Story::Diverged => check_repair(&mut cluster, story).await?,
    }

    let sound_members = if story == Story::DamagedLeads { SOUND..SECOND } else { SOUND..DAMAGED };
    for host in sound_members {
        if cluster.has_logged(host, CONTRADICTED_LINE) {
            return Err(cluster.failure(&format!("the sound n{} is contradicted", host + 1)));
        }
        wait_for_right_value(&cluster, host).await?;
    }
    Ok(())
}

/// Runs a cluster, and leaves each member's directory as etcd would: a WAL and a database.
async fn prepare_directories(cluster: &mut Cluster, story: Story) -> Check {
    (0..MEMBERS).for_each(|host| cluster.start(host));
    cluster.put(SOUND, KEY, RIGHT).await?;
    cluster.add_root(SOUND).await?;

    if story == Story::DamagedLeads {
        let database = download(cluster, SECOND).await?;
        leave_database(cluster, SECOND, database)?;

        for number in 0..30 {
            cluster.put(SOUND, &format!("key-{number}"), &"v".repeat(1_000)).await?;
        }
    }

    let mut databases = Vec::new();
    for host in (0..MEMBERS).filter(|host| world::is_running(*host)) {
        databases.push((host, download(cluster, host).await?));
    }

    for (host, mut database) in databases {
        if host == DAMAGED && story != Story::NoDamage {
            overwrite(&mut database, RIGHT.as_bytes(), WRONG.as_bytes());
        }

        // etcd 3.4 has hashed each password on every member.
        if cluster.rng.chance_permille(500) {
            let salted = [HASH_PREFIX, format!("{host}{host}{host}").as_bytes()].concat();
            overwrite(&mut database, HASH_PREFIX, &salted);
        }
        leave_database(cluster, host, database)?;
    }
    Ok(())
}

async fn download(cluster: &Cluster, host: Host) -> Result<Vec<u8>, String> {
    let snapshot = async || {
        let channel = Channel::open(host, CALL_TIMEOUT).await.ok()?;
        timeout(CALL_TIMEOUT, channel.snapshot()).await.ok()?.ok()
    };

    let mut database = cluster.until("a snapshot is saved", snapshot).await?;
    database.truncate(database.len() - CHECKSUM_BYTES);
    Ok(database)
}

/// Writes `new` at the place of `old`.
fn overwrite(database: &mut [u8], old: &[u8], new: &[u8]) {
    let found = database.windows(old.len()).position(|bytes| bytes == old);
    let start = found.expect("the database has that text");

    database[start..start + new.len()].copy_from_slice(new);
}

/// Stops a member, and replaces its store by a database.
fn leave_database(cluster: &mut Cluster, host: Host, database: Vec<u8>) -> Check {
    cluster.kill(host, CrashKind::Process);
    let mut disk = world::disk_of(host);
    let config = Config::offline();

    let store = disk.list(&config.rev_dir).map_err(|error| error.to_string())?;
    let obsolete = store.iter().map(|name| config.rev_dir.join(name));
    let obsolete = obsolete.chain([config.peer_keys_file(), config.provenance_file()]);
    let mut ops: Vec<DiskOp> = obsolete.map(|file| DiskOp::Remove { file }).collect();

    let file = config.etcd_database_file();
    ops.extend([
        DiskOp::SyncDir { dir: config.rev_dir.clone() },
        DiskOp::Create { file: file.clone() },
        DiskOp::Write { file: file.clone(), offset: 0, data: Bytes::from(database) },
        DiskOp::Sync { file: file.clone() },
        DiskOp::SyncDir { dir: file.parent() },
    ]);
    ops.iter().try_for_each(|op| disk.execute(op)).map_err(|error| error.to_string())
}

async fn wait_for_right_value(cluster: &Cluster, host: Host) -> Check {
    let is_right = async || (cluster.get(host, KEY).await? == RIGHT).then_some(());

    cluster.until(&format!("n{} returns the right value", host + 1), is_right).await
}

async fn check_no_difference(cluster: &Cluster) -> Check {
    (0..MEMBERS).for_each(|host| cluster.start(host));
    wait_for_right_value(cluster, DAMAGED).await?;
    sleep(OBSERVATION_TIME / 3).await;

    match (0..MEMBERS).find(|host| cluster.has_logged(*host, DIFFERENCE_LINE)) {
        Some(host) => Err(cluster.failure(&format!("n{} finds a difference", host + 1))),
        None => Ok(()),
    }
}

/// The two members are a quorum only after the snapshot, so it must be sent.
async fn let_damaged_lead(cluster: &Cluster) -> Check {
    cluster.start(DAMAGED);
    cluster.start(SECOND);
    cluster.until("the lagging member serves", async || cluster.get(SECOND, KEY).await).await?;

    cluster.start(SOUND);
    sleep(OBSERVATION_TIME).await;
    Ok(())
}

async fn check_repair(cluster: &mut Cluster, story: Story) -> Check {
    if story == Story::Diverged {
        import_without_record(cluster).await?;
    }

    cluster.start(SOUND);
    cluster.start(SECOND);
    wait_for_right_value(cluster, SOUND).await?;
    wait_for_right_value(cluster, SECOND).await?;
    cluster.start(DAMAGED);

    if story == Story::DamagedLast {
        let is_contradicted = async || match cluster.get(DAMAGED, KEY).await {
            Some(value) => Some(value != WRONG),
            None => cluster.has_logged(DAMAGED, CONTRADICTED_LINE).then_some(true),
        };
        if !cluster.until("the import is compared", is_contradicted).await? {
            return Err(cluster.failure("an import serves a wrong value before it is compared"));
        }
    }

    // The first comparison then waits for a peer, and must be repeated once that is back.
    if story == Story::Diverged && cluster.rng.chance_permille(500) {
        sleep(POLL_INTERVAL).await;

        let leader = cluster.observations.borrow().leader;
        inject(
            cluster,
            Fault::PausePeer,
            if leader == SOUND { SECOND } else { SOUND },
            LONG_FAULT_MS,
        )
        .await;
    }

    for _ in 0..cluster.rng.between(0, FAULTS_MAX) {
        if cluster.keeps_next_step() {
            inject_at_a_step(cluster).await;
        }
    }
    wait_for_right_value(cluster, DAMAGED).await?;

    let kept =
        world::disk_of(DAMAGED).list(&Config::offline().quarantine_dir()).unwrap_or_default();
    let is_kept = kept.iter().any(|name| name.starts_with("contradicted-"));
    if is_kept { Ok(()) } else { Err(format!("the old store is not in quarantine: {kept:?}")) }
}

/// Lets the damaged member import its database alone, and forget that it has.
async fn import_without_record(cluster: &mut Cluster) -> Check {
    cluster.start(DAMAGED);
    sleep(POLL_INTERVAL).await;
    cluster.kill(DAMAGED, CrashKind::Process);

    let file = Config::offline().provenance_file();
    let ops = [DiskOp::Remove { file: file.clone() }, DiskOp::SyncDir { dir: file.parent() }];
    ops.iter()
        .try_for_each(|op| world::disk_of(DAMAGED).execute(op))
        .map_err(|error| error.to_string())
}

/// Injects a fault at some step of the comparison or the repair.
async fn inject_at_a_step(cluster: &mut Cluster) {
    // A repair takes milliseconds, so some faults wait for one of its steps.
    let step =
        *cluster.rng.pick(&["", "", CONTRADICTED_LINE, "fetched a snapshot", "closed etcd server"]);
    let deadline = world::now() + OBSERVATION_TIME / 2;
    while !cluster.has_logged(DAMAGED, step) && world::now() < deadline {
        sleep(Duration::from_millis(5)).await;
    }
    cluster.wait_below(if step.is_empty() { 1_500 } else { 30 }).await;

    let faults = [Fault::CrashDamaged, Fault::FillDamaged, Fault::CrashPeer, Fault::PausePeer];
    let fault = *cluster.rng.pick(&faults);
    let peer = *cluster.rng.pick(&[SOUND, SECOND]);
    let duration_ms = *cluster.rng.pick(&[0, 1_000, LONG_FAULT_MS]);

    inject(cluster, fault, peer, duration_ms).await;
}

async fn inject(cluster: &mut Cluster, fault: Fault, peer: Host, duration_ms: u64) {
    cluster.steps.note(format!("{fault:?}, with the peer n{}", peer + 1));

    let disk = world::disk_of(DAMAGED);
    match fault {
        Fault::CrashDamaged => cluster.crash(DAMAGED),
        Fault::FillDamaged => disk.limit_bytes(Some(disk.used_bytes() + cluster.rng.below(20_000))),
        Fault::CrashPeer => cluster.crash(peer),
        Fault::PausePeer => world::pause(peer),
    }
    sleep(Duration::from_millis(duration_ms)).await;

    cluster.steps.note("the fault ends".to_owned());
    disk.limit_bytes(None);
    world::resume(peer);
    (0..MEMBERS).for_each(|host| cluster.start(host));
}
