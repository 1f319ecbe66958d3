//! Runs `nornutl`'s salvage and the import of a database on damaged copies of a member's files. The
//! files are those that a run with faults has left, and its model knows the true history.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use norn_files::{DataDirPaths, LayeredDisk};
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::panics;
use norn_harness::rng::Rng;
use norn_node::{Config, Node, Start, Time};
use norn_storage::{DiskReader, MemDisk};
use norn_utl::bbolt::Database;
use norn_utl::data_dir::offline_member::EntryScope;
use norn_utl::data_dir::source::SourceDatabase;
use norn_utl::salvage::{AuthLossPolicy, Report, SalvageError, SalvagedData};
use norn_utl::snapshot::restore::RestoreOptions;

use super::restored::expect_io;
use crate::checkers::invariants::state;
use crate::checkers::model::Model;
use crate::checkers::responses::{check_forked_database, keys_of_database};
use crate::core_tier::world::World;
use crate::machine::damage;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;

/// The number of damaged copies of each kind for one seed.
const COPIES: u64 = 10;
const DAMAGES_MAX: u64 = 3;
/// Time in which the cluster commits all entries that a member has.
const SETTLE_US: u64 = 5_000_000;

const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;
/// A page begins with its number and its kind. The two before the first are checksummed.
const PAGE_ID_BYTES: usize = 8;
const PAGE_KIND_END: usize = 10;
const FIRST_TREE_PAGE: usize = 2;

const SALVAGE: &str = "A salvage invents nothing, and admits every loss.";
const IMPORT: &str = "A database with a damaged tree is refused, or has all its data.";

/// How the copies have ended, so that a test can tell that each case occurs.
#[derive(Debug, Default)]
pub struct Outcomes {
    pub salvaged_whole: u64,
    pub salvaged_with_gaps: u64,
    pub imports_refused: u64,
}

/// Runs one seed, and adds to `outcomes`.
///
/// # Errors
/// An invariant was violated.
pub fn check(seed: u64, outcomes: &mut Outcomes) -> CheckResult {
    // The member's own files are intact, so that all damage is known.
    let options = Options::draw(seed, Profile::Storm, None);
    let options = Options { rot_every_us: 0, stray_every_us: 0, ..options };

    let mut world = World::new(options, false);
    world.run_until(world.options.safety_us);
    world.heal();
    world.run_until(world.now + SETTLE_US);

    let leader = world.members.iter().find_map(|member| {
        let node = member.host.as_ref()?.node();
        node.is_leader().then(|| (member.disk.inner.snapshot_image(), node.applied()))
    });
    world.run_until(world.now + SETTLE_US);

    if let Some(failure) = world.failure.take() {
        return Err(failure);
    }
    let Some((disk, applied)) = leader.filter(|_| world.raft.lost_at.is_none()) else {
        return Ok(());
    };

    let dir = expect_io(tempfile::tempdir());
    let intact = dir.path().join("intact");
    expect_io(norn_files::copy_to_dir(&disk, &intact));

    let source = SourceDatabase::from_path(&intact, EntryScope::Committed, Duration::ZERO);
    let source = source.map_err(|error| Failure::new(SALVAGE, error.to_string()))?;
    let model = &world.raft.model;
    let index = check_forked_database(&read(&source.path), model, None, u64::MAX)?;

    let mut rng = Rng::new(seed);
    for _ in 0..COPIES {
        let copy = Copy { model, index, applied, dir: expect_io(tempfile::tempdir()) };
        copy.check_salvage(&disk, &mut rng, outcomes)?;
        copy.check_import(&source.path, &mut rng, outcomes)?;
    }
    Ok(())
}

/// The place and the truth for one damaged copy.
struct Copy<'a> {
    model: &'a Model,
    /// The last entry of the intact files' export, and the last that the member has acknowledged.
    /// A sole voter elects itself also in a tool, and appends an entry.
    index: u64,
    applied: u64,
    dir: tempfile::TempDir,
}

impl Copy<'_> {
    fn check_salvage(
        &self,
        intact: &MemDisk,
        rng: &mut Rng,
        outcomes: &mut Outcomes,
    ) -> CheckResult {
        let disk = intact.snapshot_image();
        let damages =
            (0..rng.between(1, DAMAGES_MAX)).filter_map(|_| damage::inflict(&disk, rng.next()));
        let damages: Vec<String> = damages.map(|damage| damage.text).collect();
        let failure = |what: String| Failure::new(SALVAGE, format!("{what}\nafter: {damages:#?}"));

        let path = self.dir.path().join("damaged");
        expect_io(norn_files::copy_to_dir(&disk, &path));

        let salvage = || SalvagedData::read(&DataDirPaths::new(&path), AuthLossPolicy::Accept);
        let salvaged = match panics::catch(salvage).map_err(failure)? {
            Ok(salvaged) => salvaged,
            Err(SalvageError::NothingReadable { .. }) => return Ok(()),
            Err(error) => return Err(failure(error.to_string())),
        };
        let source = salvaged.to_source().map_err(|error| failure(error.to_string()))?;

        let report = &salvaged.report;
        outcomes.salvaged_whole += u64::from(!report.may_have_lost_writes());
        outcomes.salvaged_with_gaps += u64::from(report.has_gaps);

        let checked = self.check_salvaged(&read(&source.path), report);
        checked.map_err(|found| failure(format!("{}\n{report}", found.detail)))
    }

    fn check_salvaged(&self, database: &Bytes, report: &Report) -> CheckResult {
        if !report.has_gaps {
            let index = check_forked_database(database, self.model, None, u64::MAX)?;
            if index < self.index.min(self.applied) && !report.may_have_lost_writes() {
                return Err(Failure::new(
                    SALVAGE,
                    format!("it ends at {index}, not {}", self.applied),
                ));
            }
            return Ok(());
        }

        let keys = keys_of_database(database)?;
        if let Some(invented) = keys.iter().find(|kv| !self.model.at(kv.mod_revision).contains(kv))
        {
            return Err(Failure::new(SALVAGE, format!("it has invented {invented:?}")));
        }

        // A key that is unchanged from before the last salvaged write until the end must be there.
        let last = keys.iter().map(|kv| kv.mod_revision).max().unwrap_or(0);
        let is_admitted =
            |revision| report.lost_revisions.iter().any(|lost| lost.contains(revision));
        let expected = self.model.at(self.model.revision);
        let mut kept =
            expected.iter().filter(|kv| kv.mod_revision <= last && !is_admitted(&kv.mod_revision));

        match kept.find(|kv| !keys.contains(kv)) {
            Some(lost) => {
                Err(Failure::new(SALVAGE, format!("it does not admit the loss of {lost:?}")))
            }
            None => Ok(()),
        }
    }

    /// Restores a member from `snapshot`, damages the tree of its database, and starts it.
    fn check_import(&self, snapshot: &Path, rng: &mut Rng, outcomes: &mut Outcomes) -> CheckResult {
        let name = "restored";
        let url = "http://restored:2380";
        let cluster = [(name.to_owned(), vec![url.to_owned()])].into();
        let options = RestoreOptions {
            name,
            cluster: &cluster,
            token: name,
            bump_revision: 0,
            mark_compacted: false,
        };

        let paths = DataDirPaths::new(&self.dir.path().join(name));
        let database = Database::from_file(snapshot).expect("the snapshot was just checked");
        let restored = options.restore(&database, &paths);
        let members = restored.map_err(|error| Failure::new(IMPORT, error.to_string()))?.members;

        let file = paths.data_dir.join("member/snap/db");
        let mut bytes = read(&file).to_vec();
        let damage = damage_tree(&mut bytes, rng);
        expect_io(std::fs::write(&file, bytes));
        let failure = |what: String| Failure::new(IMPORT, format!("{what}\nafter: {damage}"));

        let mut disk = LayeredDisk::plain(paths);
        let reader = DiskReader::new(disk.reader());
        let start = Start::New { members, token: name.to_owned() };
        let config = Config { start, ..Config::new(name, url) };

        let open = || Node::open(&mut disk, reader, config, Time::from_ms(1));
        let Ok(node) = panics::catch(open).map_err(failure)? else {
            outcomes.imports_refused += 1;
            return Ok(());
        };
        state::check_data(0, &node, self.model, self.index).map_err(|found| failure(found.detail))
    }
}

/// Damages one page of a database's tree, and says how. Keys and values have no checksums in that
/// format, so they are only damaged together with a page's header.
fn damage_tree(database: &mut Vec<u8>, rng: &mut Rng) -> String {
    let has_header = |page: &usize| {
        database[page * PAGE_BYTES..][..PAGE_ID_BYTES] == (*page as u64).to_le_bytes()
    };
    let pages: Vec<usize> =
        (FIRST_TREE_PAGE..database.len() / PAGE_BYTES).filter(has_header).collect();

    let page = *rng.pick(&pages);
    let start = page * PAGE_BYTES;

    match rng.below(4) {
        0 => {
            database[start..][..SECTOR_BYTES].fill(0);
            format!("zeroed the first sector of page {page}")
        }
        1 => {
            let byte = rng.below(PAGE_KIND_END as u64) as usize;
            database[start + byte] ^= 1 << rng.below(8);
            format!("flipped a bit in byte {byte} of page {page}")
        }
        2 => {
            let other = *rng.pick(&pages);
            database.copy_within(other * PAGE_BYTES..(other + 1) * PAGE_BYTES, start);
            format!("wrote page {other} over page {page}")
        }
        _ => {
            database.truncate(start);
            format!("cut the file before page {page}")
        }
    }
}

fn read(file: &Path) -> Bytes {
    expect_io(std::fs::read(file)).into()
}
