//! The operator-error matrix. After each mistake with a file or a flag, a start serves all
//! acknowledged data, or refuses with a remedy and changes no file. After the mistake is undone,
//! a start serves all data.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_proto::authpb::UserAddOptions;
use norn_tests::cluster::initial_cluster;
use norn_tests::command::{nornctl_path, nornutl_path, run};
use norn_tests::files::{self, DirImage, SparseFile};
use norn_tests::pb::PutRequest;
use norn_tests::pb::{AuthUserAddRequest, AuthUserListRequest, CompactionRequest};
use norn_tests::poll::until_async;
use norn_tests::port::Port;
use norn_tests::req::{all, del, op_put, put, txn};
use norn_tests::{Client, Cluster, Server, ServerSetup, mvccpb};
use tonic::Status;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Mistakes that a member without peers cannot detect: it finds nothing, as at a first start, or
/// files that are complete and agree with each other. It serves other data, and destroys none.
const UNDETECTABLE: [&str; 6] = [
    "member: older",
    "member: from another cluster",
    "member: from a cluster with the same ids",
    "--data-dir: dropped",
    "--data-dir: changed",
    // The start warns. It cannot refuse, because data directories may be nested on purpose.
    "--data-dir: one level too high",
];

/// A refusal must contain one of these.
const REMEDIES: [&str; 8] = [
    "Correct or drop the flag",
    "nornctl member replace",
    "nornutl recover",
    "for the next step",
    "Check --data-dir",
    "Check that the disk is mounted",
    "Start this member with its own directory",
    "--initial-cluster-state=existing",
];

/// Everything that clients have stored. The hash covers the values and the history.
#[derive(Debug, PartialEq)]
pub(crate) struct StoreContents {
    keys: Vec<mvccpb::KeyValue>,
    revision: i64,
    hash: u32,
    leases: Vec<i64>,
    users: Vec<String>,
}

impl StoreContents {
    async fn read(client: &Client) -> Result<StoreContents, Status> {
        let range = client.range(all()).await?;
        let mut leases: Vec<i64> = client.leases().await?.leases.iter().map(|l| l.id).collect();
        leases.sort_unstable();
        Ok(StoreContents {
            revision: crate::revision(&range.header),
            keys: range.kvs,
            hash: client.hash_kv(0).await?.hash,
            leases,
            users: client.auth.clone().user_list(AuthUserListRequest {}).await?.into_inner().users,
        })
    }

    pub(crate) async fn from_server(server: &Server) -> StoreContents {
        StoreContents::read(&server.client()).await.expect("a member that is ready serves")
    }
}

/// Writes keys, a lease and a user, with a compaction and a checkpoint in between. Values of
/// equal length give two clusters files of equal sizes, so that only the content tells them apart.
pub(crate) async fn fill(server: &Server, round: i64, value: &str) {
    let client = server.client();
    client.lease_grant(round, 3600).await.unwrap();
    let options = Some(UserAddOptions { no_password: true });
    let user = AuthUserAddRequest { name: format!("user{round}"), options, ..Default::default() };
    client.auth.clone().user_add(user).await.unwrap();
    let mut revision = 0;
    for n in 0..20 {
        let request = put(&format!("k{round}/{}", n % 8), &format!("{value}-{n}").repeat(20));
        revision = crate::revision(&client.put(request).await.unwrap().header);
    }
    client.compact_with(CompactionRequest { revision, physical: true }).await.unwrap();
    client.defragment().await.unwrap();
    client.delete(del(&format!("k{round}/0"))).await.unwrap();
    for n in 0..5 {
        let request = PutRequest { lease: round, ..put(&format!("leased{round}/{n}"), value) };
        client.put(request).await.unwrap();
    }
}

/// Kills a member, and copies its data directory.
fn kill_and_copy_data_dir(server: &mut Server) -> DirImage {
    server.kill();
    DirImage::read(&server.data_dir())
}

/// Bootstraps a single-member cluster in an empty directory. Returns copies of it after each of two
/// rounds.
async fn bootstrap_and_fill(
    server: &mut Server,
    value: &str,
) -> (DirImage, DirImage, StoreContents) {
    files::remove(&server.data_dir());
    server.try_start().unwrap();
    fill(server, 1, value).await;
    let older = kill_and_copy_data_dir(server);
    server.try_start().unwrap();
    fill(server, 2, value).await;
    let contents = StoreContents::from_server(server).await;
    (older, kill_and_copy_data_dir(server), contents)
}

fn save_backup(server: &Server, file: &Path) {
    let mut save = Command::new(nornctl_path());
    save.arg(format!("--endpoints={}", server.client_url())).args(["snapshot", "save"]).arg(file);
    run(&mut save, TIMEOUT).ok();
}

fn restore(backup: &Path, server: &Server) {
    let flags = ["--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls="];
    let mut arguments = server.arguments();
    arguments.retain(|word| flags.iter().any(|flag| word.starts_with(flag)));
    let mut restore = Command::new(nornutl_path());
    run(restore.args(["snapshot", "restore"]).arg(backup).args(arguments), TIMEOUT).ok();
}

/// A mistake with one file or directory.
#[derive(Clone, Copy)]
enum FileMistake<'a> {
    Missing,
    Empty,
    /// A file loses half of its used bytes. A directory loses half of its entries.
    Truncated,
    /// A loop of symbolic links, which root cannot read either.
    Unreadable,
    /// A link to a disk that is not mounted.
    Dangling,
    /// The copy has the same path, or else is the newest file of the same kind.
    From(&'static str, &'a DirImage),
}

impl FileMistake<'_> {
    fn name(&self) -> &'static str {
        match self {
            FileMistake::Missing => "missing",
            FileMistake::Empty => "empty",
            FileMistake::Truncated => "truncated",
            FileMistake::Unreadable => "unreadable",
            FileMistake::Dangling => "a dangling link",
            FileMistake::From(name, _) => name,
        }
    }

    /// Puts the wrong thing at `path` in `dir`. The right one has been moved to `original`.
    fn apply(&self, dir: &Path, path: &Path, original: &Path) {
        let to = dir.join(path);
        match self {
            FileMistake::Missing => {}
            FileMistake::Empty if original.is_dir() => fs::create_dir(to).unwrap(),
            FileMistake::Empty => fs::write(to, "").unwrap(),
            FileMistake::Truncated if original.is_dir() => {
                let DirImage(entries) = DirImage::read(original);
                let half = entries.len() / 2;
                DirImage(entries.into_iter().take(half).collect()).write(&to);
            }
            FileMistake::Truncated => {
                let mut file = SparseFile::read(original).unwrap();
                file.len = file.used_len() / 2;
                file.write(&to);
            }
            FileMistake::Unreadable => symlink(&to, &to).unwrap(),
            FileMistake::Dangling => symlink(dir.join("unmounted/disk"), to).unwrap(),
            FileMistake::From(name, image) => {
                let paths = || image.0.keys().filter(|other| other.parent() == path.parent());
                let same_kind = || paths().rfind(|other| files::kind(other) == files::kind(path));
                let part = paths().find(|other| *other == path).or_else(same_kind);
                image.write_part(part.unwrap_or_else(|| panic!("{name}: no {path:?}")), &to);
            }
        }
    }
}

/// The outcome of a start.
#[derive(Debug, PartialEq)]
enum StartOutcome {
    ServesAll,
    ServesOtherData,
    Refuses(String),
    Fails(String),
}

/// A stopped member on which mistakes are made, one after the other.
struct MistakeTrial<'a> {
    server: &'a mut Server,
    expected: StoreContents,
    /// The directory with which each case begins. `None` for a member with peers, which must not
    /// go back in time.
    image: Option<DirImage>,
    /// The log of all starts with a mistake.
    log: Vec<String>,
    failures: Vec<String>,
}

impl<'a> MistakeTrial<'a> {
    fn new(server: &'a mut Server, expected: StoreContents, image: Option<DirImage>) -> Self {
        // Without --data-dir, a member uses the working directory.
        server.setup.dir = Some(server.dir().to_owned());
        MistakeTrial { server, expected, image, log: Vec::new(), failures: Vec::new() }
    }

    fn reset(&self) {
        if let Some(image) = &self.image {
            for entry in fs::read_dir(self.server.dir()).unwrap() {
                files::remove(&entry.unwrap().path());
            }
            image.write(&self.server.data_dir());
        }
    }

    /// Starts the member, reads its data, and kills it.
    async fn start(&mut self) -> StartOutcome {
        let before = files::file_stamps(self.server.dir());
        let Err(end) = self.server.try_start() else {
            let client = self.server.client();
            let server = &mut *self.server;
            // A member with peers may have to wait for an election.
            let contents = until_async("data or an exit", TIMEOUT, async || {
                let contents = StoreContents::read(&client).await.ok();
                (contents.is_some() || !server.is_running()).then_some(contents)
            })
            .await;
            self.server.kill();
            return match contents {
                Some(contents) if contents == self.expected => StartOutcome::ServesAll,
                Some(_) => StartOutcome::ServesOtherData,
                None => StartOutcome::Fails(format!("ready, then {}", self.server.exit_reason())),
            };
        };
        let after = files::file_stamps(self.server.dir());
        let mut changed: Vec<_> = before.keys().chain(after.keys()).collect();
        changed.retain(|file| before.get(*file) != after.get(*file));
        if end.status.and_then(|status| status.code()) != Some(1) {
            StartOutcome::Fails(format!("no orderly exit: {end:?}"))
        } else if !changed.is_empty() {
            StartOutcome::Fails(format!("a refusal has changed {changed:?}: {}", end.reason))
        } else if !REMEDIES.iter().any(|remedy| end.reason.contains(remedy)) {
            StartOutcome::Fails(format!("a refusal without a remedy: {}", end.reason))
        } else {
            StartOutcome::Refuses(end.reason)
        }
    }

    /// Checks the start after a mistake, undoes the mistake, and checks the next start.
    async fn check_and_undo(&mut self, case: &str, undo: impl FnOnce(&mut Server)) -> StartOutcome {
        let outcome = self.start().await;
        println!("{case}: {outcome:?}");
        self.log.extend(self.server.lines());
        let is_undetectable = self.image.is_some() && UNDETECTABLE.contains(&case);
        match (&outcome, is_undetectable) {
            (StartOutcome::ServesAll | StartOutcome::Refuses(_), false) => {}
            (StartOutcome::ServesOtherData, true) => {}
            _ => self.failures.push(format!("{case}: {outcome:?}")),
        }
        undo(self.server);
        match self.start().await {
            StartOutcome::ServesAll => {}
            other => self.failures.push(format!("{case}, undone: {other:?}")),
        }
        outcome
    }

    async fn try_file_mistake(&mut self, path: &Path, mistake: FileMistake<'_>) -> StartOutcome {
        self.reset();
        let dir = self.server.data_dir();
        let original = self.server.dir().join("original");
        fs::rename(dir.join(path), &original).unwrap();
        mistake.apply(&dir, path, &original);
        self.check_and_undo(&format!("{}: {}", path.display(), mistake.name()), |_| {
            files::remove(&dir.join(path));
            fs::rename(&original, dir.join(path)).unwrap();
        })
        .await
    }

    /// Starts with a flag set to `value`, or without it.
    async fn try_flag_mistake(
        &mut self,
        name: &str,
        how: &str,
        value: Option<&str>,
    ) -> StartOutcome {
        self.reset();
        let right = self.server.setup.clone();
        let setup = &mut self.server.setup;
        setup.omitted.push(name.to_owned());
        setup.flags.retain(|flag| !flag.starts_with(&format!("{name}=")));
        setup.flags.extend(value.map(|value| format!("{name}={value}")));
        self.check_and_undo(&format!("{name}: {how}"), |server| server.setup = right).await
    }

    /// Adds, changes and drops each flag that determines the member's identity.
    async fn try_identity_flag_mistakes(&mut self, other_url: &str) {
        let other_cluster = format!("{}={other_url}", self.server.setup.name);
        for (name, value) in [
            ("--name", "other"),
            ("--initial-cluster", &other_cluster),
            ("--initial-cluster-state", "existing"),
            ("--initial-cluster-token", "other"),
            ("--initial-advertise-peer-urls", other_url),
        ] {
            self.try_flag_mistake(name, "added or changed", Some(value)).await;
            // Peers would learn the default URL, whose port this test does not own.
            if self.image.is_some() || name != "--initial-advertise-peer-urls" {
                self.try_flag_mistake(name, "dropped", None).await;
            }
        }
    }

    fn finish(self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
    }
}

/// Runs every mistake on those entries of a member without peers that `is_chosen` accepts.
/// `is_large`: the member gets a second WAL segment and an index image, which slow every start.
async fn run_file_mistake_matrix(is_large: bool, is_chosen: fn(&Path) -> bool) {
    let mut server = Server::prepare(ServerSetup::single_member());
    let mut stranger = Server::prepare(ServerSetup::single_member());
    let (_, mut foreign, _) = bootstrap_and_fill(&mut stranger, "them").await;
    let (_, mut twin, _) = bootstrap_and_fill(&mut server, "twin").await;
    let (mut older, mut image, mut contents) = bootstrap_and_fill(&mut server, "ours").await;
    if is_large {
        // The small directories have no index image to offer.
        foreign = enlarge(&mut stranger, "them").await;
        twin.write(&server.data_dir());
        twin = enlarge(&mut server, "twin").await;
        image.write(&server.data_dir());
        older = enlarge(&mut server, "ours").await;
        // The first segment is full by now, so only the small directory has an older copy of it.
        older.0.extend(image.0.into_iter().filter(|(path, _)| path.starts_with("member/wal")));
        server.try_start().unwrap();
        server.client().put(put("last", "ours")).await.unwrap();
        contents = StoreContents::from_server(&server).await;
        image = kill_and_copy_data_dir(&mut server);
    }
    let paths: Vec<PathBuf> = image.0.keys().cloned().collect();
    let count = |kind| paths.iter().filter(|path| files::kind(path) == kind).count();
    for kind in ["checkpoint", "identity", "seg", "live"] {
        assert!(count(kind) > 0, "no {kind} among {paths:?}");
    }
    // The directories `snap` and `wal` count, too.
    assert!(count("snap") > 1, "{paths:?}");
    assert!(!is_large || (count("idx") > 0 && count("wal") > 2), "{paths:?}");

    let mut trial = MistakeTrial::new(&mut server, contents, Some(image));
    for path in paths.iter().filter(|path| is_chosen(path)) {
        for mistake in [
            FileMistake::Missing,
            FileMistake::Empty,
            FileMistake::Truncated,
            FileMistake::Unreadable,
            FileMistake::Dangling,
            FileMistake::From("older", &older),
            FileMistake::From("from another cluster", &foreign),
            FileMistake::From("from a cluster with the same ids", &twin),
        ] {
            trial.try_file_mistake(path, mistake).await;
        }
    }
    trial.finish();
}

/// Fills the first WAL segment, and stores enough for an index image. The values are zeros, so
/// that copies stay small.
async fn enlarge(server: &mut Server, value: &str) -> DirImage {
    server.try_start().unwrap();
    let client = server.client();
    let zeros = "\0".repeat(1_400_000);
    for n in 0..25 {
        client.put(put(&format!("large-{value}/{n}"), &zeros)).await.unwrap();
    }
    // This takes a checkpoint, so the images of all clusters are of the same revision.
    client.defragment().await.unwrap();
    // A branch that does not run takes space in the WAL only.
    for _ in 0..22 {
        client.txn(txn(vec![], vec![], vec![op_put(put("never", &zeros))])).await.unwrap();
    }
    client.put(put("small", value)).await.unwrap();
    kill_and_copy_data_dir(server)
}

#[tokio::test]
async fn mistakes_with_store_files_lose_no_data() {
    run_file_mistake_matrix(false, |path| path.starts_with("member/rev")).await;
}

#[tokio::test]
async fn mistakes_with_other_files_lose_no_data() {
    run_file_mistake_matrix(false, |path| !path.starts_with("member/rev")).await;
}

#[tokio::test]
async fn mistakes_with_wal_segments_and_index_image_lose_no_data() {
    run_file_mistake_matrix(true, |path| {
        path.extension().is_some_and(|kind| kind == "wal" || kind == "idx")
    })
    .await;
}

#[tokio::test]
async fn flag_mistakes_lose_no_data() {
    let mut server =
        Server::prepare(ServerSetup::single_member().flag("--initial-cluster-token=ours"));
    let (_, image, contents) = bootstrap_and_fill(&mut server, "ours").await;
    let top = server.dir().display().to_string();
    let other_port = Port::reserve().unwrap();
    let mut trial = MistakeTrial::new(&mut server, contents, Some(image));
    trial.try_identity_flag_mistakes(&other_port.url()).await;
    trial.try_flag_mistake("--data-dir", "dropped", None).await;
    trial.try_flag_mistake("--data-dir", "changed", Some(&format!("{top}/other"))).await;
    trial
        .try_flag_mistake("--data-dir", "one level too deep", Some(&format!("{top}/data/member")))
        .await;
    trial.log.clear();
    trial.try_flag_mistake("--data-dir", "one level too high", Some(&top)).await;
    let warning = trial.log.iter().find(|line| line.contains("files that are not used"));
    assert!(warning.is_some_and(|line| line.contains(r#""files":"data""#)), "{warning:?}");
    trial.try_flag_mistake("--wal-dir", "added", Some(&format!("{top}/wal"))).await;
    for (how, dir) in [("data", "data"), ("member", "data/member"), ("store", "data/member/rev")] {
        trial
            .try_flag_mistake(
                "--wal-dir",
                &format!("added, the {how} directory"),
                Some(&format!("{top}/{dir}")),
            )
            .await;
    }
    let default = format!("{top}/data/member/wal");
    assert_eq!(
        trial.try_flag_mistake("--wal-dir", "added, the default", Some(&default)).await,
        StartOutcome::ServesAll
    );
    trial.finish();
}

#[tokio::test]
async fn flag_mistakes_with_wal_dir_lose_no_data() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let top = server.dir().display().to_string();
    server.setup.flags.push(format!("--wal-dir={top}/wal"));
    server.try_start().unwrap();
    fill(&server, 1, "ours").await;
    let contents = StoreContents::from_server(&server).await;
    server.kill();
    // The WAL or the store remains as evidence, so no mistake is undetectable.
    let mut trial = MistakeTrial::new(&mut server, contents, None);
    for name in ["--wal-dir", "--data-dir"] {
        trial.try_flag_mistake(name, "dropped", None).await;
        trial.try_flag_mistake(name, "changed", Some(&format!("{top}/other{name}"))).await;
        // A supervisor starts the member again with the same mistake.
        trial.try_flag_mistake(name, "changed, again", Some(&format!("{top}/other{name}"))).await;
    }
    trial.finish();
}

#[tokio::test]
async fn stray_backups_and_stores_are_reported_and_kept() {
    let mut server = Server::start();
    let backups = tempfile::tempdir().unwrap();
    let backup = backups.path().join("backup.db");
    fill(&server, 1, "ours").await;
    save_backup(&server, &backup);
    fill(&server, 2, "ours").await;
    let contents = StoreContents::from_server(&server).await;
    let image = kill_and_copy_data_dir(&mut server);
    let dir = server.data_dir();
    let mut trial = MistakeTrial::new(&mut server, contents, Some(image));
    let size = fs::metadata(&backup).unwrap().len();
    for place in [
        "member/snap/db",
        "member/snap/db/backup.db",
        "member/snap/backup.db",
        "member/backup.db",
        "backup.db",
    ] {
        trial.reset();
        trial.log.clear();
        let file = dir.join(place);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::copy(&backup, &file).unwrap();
        trial
            .check_and_undo(&format!("a backup as {place}"), |_| {
                let is_kept = files::file_stamps(&dir).values().any(|(_, len, _)| *len == size);
                assert!(is_kept, "the backup at {place} is gone");
                if file.metadata().is_ok_and(|file| file.len() == size) {
                    files::remove(&file);
                }
            })
            .await;
        let is_warning = |line: &&String| !line.contains(r#""level":"info""#);
        if !trial.log.iter().filter(is_warning).any(|line| line.contains(place)) {
            trial.failures.push(format!("no warning names {place}"));
        }
    }

    for name in ["rev.old", "rev.next", "rev.bak"] {
        trial.reset();
        let rev = dir.join("member/rev");
        let moved = dir.join("member").join(name);
        fs::rename(&rev, &moved).unwrap();
        let inode = files::file_stamps(&moved)[Path::new("checkpoint")].0;
        trial
            .check_and_undo(&format!("mv rev {name}"), |_| {
                // The start may have moved it to the quarantine.
                let found =
                    files::file_stamps(&dir).into_iter().find(|(_, stamp)| stamp.0 == inode);
                let kept = dir.join(found.expect("the moved store is kept").0.parent().unwrap());
                assert_ne!(kept, rev, "the moved store is gone");
                files::remove(&rev);
                fs::rename(kept, &rev).unwrap();
            })
            .await;
    }
    trial.finish();
}

#[tokio::test]
async fn the_printed_remedies_work() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let mut stranger = Server::prepare(ServerSetup::single_member());
    let (_, foreign, _) = bootstrap_and_fill(&mut stranger, "them").await;
    let (_, image, contents) = bootstrap_and_fill(&mut server, "ours").await;
    let dir = server.data_dir();
    let backup = stranger.dir().join("backup.db");
    server.try_start().unwrap();
    save_backup(&server, &backup);
    server.kill();
    let mut trial = MistakeTrial::new(&mut server, contents, Some(image));
    let assert_advises = |outcome, advice: &str| {
        assert!(
            matches!(&outcome, StartOutcome::Refuses(line) if line.contains(advice)),
            "{outcome:?}"
        );
    };

    trial.reset();
    foreign.write_part(Path::new("member/rev"), &dir.join("member/rev"));
    assert_advises(trial.start().await, "move member/rev away");
    fs::rename(dir.join("member/rev"), trial.server.dir().join("away")).unwrap();
    assert_eq!(trial.start().await, StartOutcome::ServesAll);

    files::remove(&dir);
    fs::create_dir_all(dir.join("member/snap")).unwrap();
    fs::copy(&backup, dir.join("member/snap/db")).unwrap();
    assert_advises(trial.start().await, "restore it into an empty directory");
    fs::rename(&dir, trial.server.dir().join("refused")).unwrap();
    restore(&trial.server.dir().join("refused/member/snap/db"), trial.server);
    assert_eq!(trial.start().await, StartOutcome::ServesAll);
}

/// Three members with data, of which the last is stopped. Returns an older copy of that one, a
/// copy of another one, and the data.
async fn fill_three_members(cluster: &mut Cluster) -> (DirImage, DirImage, StoreContents) {
    // The cluster needs no election when the last member is killed.
    let leader = cluster.leader().await;
    cluster.servers.swap(0, leader);
    fill(&cluster.servers[2], 11, "ours").await;
    let older = kill_and_copy_data_dir(&mut cluster.servers[2]);
    cluster.servers[2].try_start().unwrap();
    fill(&cluster.servers[2], 12, "ours").await;
    let other = kill_and_copy_data_dir(&mut cluster.servers[1]);
    cluster.servers[1].try_start().unwrap();
    let contents = StoreContents::from_server(&cluster.servers[2]).await;
    cluster.servers[2].kill();
    (older, other, contents)
}

pub(crate) fn setup_of_three() -> ServerSetup {
    ServerSetup::default().flag("--heartbeat-interval=25").flag("--election-timeout=500")
}

#[tokio::test]
async fn wal_and_flag_mistakes_on_one_of_three_lose_no_data() {
    let mut cluster = Cluster::start_with(3, &setup_of_three());
    let (older, other, contents) = fill_three_members(&mut cluster).await;
    let top = cluster.servers[2].dir().display().to_string();
    let other_port = Port::reserve().unwrap();
    let mut trial = MistakeTrial::new(&mut cluster.servers[2], contents, None);
    let older = FileMistake::From("older", &older);
    let other = FileMistake::From("from another member", &other);
    for mistake in [FileMistake::Missing, FileMistake::Empty, older, other] {
        trial.try_file_mistake(Path::new("member/wal"), mistake).await;
    }
    // `wal_safety` has the older copy of the whole directory.
    for mistake in [FileMistake::Missing, other] {
        trial.try_file_mistake(Path::new("member"), mistake).await;
    }
    trial.try_file_mistake(Path::new("member/snap"), other).await;
    trial.try_identity_flag_mistakes(&other_port.url()).await;
    trial.try_flag_mistake("--wal-dir", "added", Some(&format!("{top}/wal"))).await;
    trial.try_flag_mistake("--data-dir", "changed", Some(&format!("{top}/other"))).await;
    trial.finish();
    cluster.servers[2].try_start().unwrap();
    cluster.assert_same_hash().await;
}

/// The WAL of a restored member lacks the data of the backup, so only a peer can provide a store.
#[tokio::test]
async fn store_mistakes_in_restored_cluster_lose_no_data() {
    let mut source = Server::start();
    fill(&source, 1, "backup").await;
    let backup = source.dir().join("backup.db");
    save_backup(&source, &backup);
    source.kill();
    let named = |n| Server::prepare(ServerSetup { name: format!("n{n}"), ..setup_of_three() });
    let mut servers: Vec<Server> = (1..=3).map(named).collect();
    let members = initial_cluster(&servers);
    for server in &mut servers {
        server.setup.initial_cluster = Some(members.clone());
        restore(&backup, server);
    }
    let mut cluster = Cluster::bootstrap(servers);
    let (older, other, contents) = fill_three_members(&mut cluster).await;
    let dir = cluster.servers[2].data_dir();
    let mut trial = MistakeTrial::new(&mut cluster.servers[2], contents, None);
    let older = FileMistake::From("older", &older);
    let other = FileMistake::From("from another member", &other);
    let rev = Path::new("member/rev");
    assert_eq!(trial.try_file_mistake(rev, FileMistake::Missing).await, StartOutcome::ServesAll);
    assert!(trial.log.iter().any(|line| line.contains("from a peer's snapshot")));
    for mistake in [FileMistake::Empty, older, other] {
        trial.try_file_mistake(rev, mistake).await;
    }
    for kind in ["checkpoint", "seg"] {
        for mistake in [FileMistake::Missing, FileMistake::Truncated, older, other] {
            let file = files::newest(&dir.join(rev), kind);
            trial.try_file_mistake(file.strip_prefix(&dir).unwrap(), mistake).await;
        }
    }
    trial.finish();
    cluster.servers[2].try_start().unwrap();
    cluster.assert_same_hash().await;
}
