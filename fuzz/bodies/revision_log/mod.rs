//! Opens the revision log after a known history and a known fault, and demands the right result:
//! exactly these revisions and tables, or a refusal that names the damaged file.
//!
//! The workload writes the log, `layout` finds its records while they are intact, and `verdict`
//! derives the right result from the damage. None of them asks the reader under test.

mod arbitrary;
mod checks;
mod layout;
#[path = "../../../src/storage/tests/it/revlog_workload.rs"]
mod revlog_workload;
mod verdict;

use norn_storage::MemDisk;
use norn_storage::revlog::{Recovered, RevLogError, RevLogOptions, RevisionLog};

use crate::choices::FuzzInput;
use crate::damage::Damage;
use crate::{memory, seeded};
// The workload imports its helpers from `super::support`.
use crate::support::{self, Rng};
use layout::Layout;
use revlog_workload::{Workload, dir, fresh_disk, scan, tables};
use verdict::DamagedFile;

/// Options without a cache, because its memory would count as the input's cost.
const OPTS: RevLogOptions = RevLogOptions { segment_bytes: 2000, cache_bytes: 0 };
const STEPS_MAX: usize = 150;
const SEEDED_WORDS_MAX: usize = 255;

const MEMORY_FACTOR: usize = 64;
const FIXED_MEMORY_BYTES: usize = 64 << 10;

/// Opens any files, a damaged log, or a log after power losses. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 8 {
        0 => arbitrary::check(&mut choices),
        2 | 3 => check_crashes(&mut choices),
        _ => check_damage(&mut choices),
    }
}

fn check_damage(choices: &mut FuzzInput<'_>) {
    // The damage is chosen first, because the workload takes the rest of the input.
    let damage = Damage::choose(choices);
    let file_choice = usize::from(choices.byte());
    let offset_choice = usize::from(choices.u16());
    let hits_batch_boundary = choices.one_in(4);
    let history = seeded::lengthen(choices, SEEDED_WORDS_MAX);
    let workload = run_workload(&mut FuzzInput::new(&history));

    let mut disk = workload.disk.snapshot_image();
    let layout = Layout::read(&disk);
    let file = layout.files.iter().nth(file_choice % layout.files.len());
    let (name, intact) = file.expect("the choice is below the number of files");

    // Only the next segment shows that whole batches are missing at the end of a file.
    let mut offset = offset_choice % intact.len().max(1);
    if hits_batch_boundary {
        offset = layout.batch_start(name, offset).unwrap_or(offset);
    }
    let bytes = damage.apply(&mut disk, &dir().join(name), offset);

    let damaged =
        DamagedFile { workload: &workload, layout: &layout, name, bytes: bytes.as_deref() };
    checks::check_open(&damaged, disk);
}

/// Checks the running log after the workload, and the one that a restart finds.
fn check_crashes(choices: &mut FuzzInput<'_>) {
    let mut workload = run_workload(choices);
    workload.assert_matches_model();

    let disk = workload.disk.snapshot_image();
    workload.restart(disk, "at the end");

    let model = &workload.model;
    let live = model.live(model.applied, &model.dead);
    assert_eq!(scan(&workload.log, (0, 0), i64::MAX), Ok(live));
    assert_eq!(tables(&workload.log), model.tables[&model.applied]);
}

/// Runs the workload, interrupted by power losses and kills of the process.
fn run_workload(choices: &mut FuzzInput<'_>) -> Workload {
    let mut workload = Workload::new(fresh_disk(), Rng::new(choices)).expect("a healthy disk");

    let mut steps = 0;
    while !workload.rng.is_done() && steps < STEPS_MAX {
        steps += 1;
        if workload.rng.one_in(12) {
            crash_and_restart(&mut workload);
        } else {
            workload.step().expect("a healthy disk");
        }
    }
    workload
}

fn crash_and_restart(workload: &mut Workload) {
    let is_kill = workload.rng.one_in(4);
    let seed = workload.rng.next_u64();

    let mut disk = workload.disk.clone();
    if is_kill {
        disk.kill(seed);
    } else {
        disk.crash(seed);
    }

    workload.restart(disk, "after a crash");
}

/// Opens the log whose files `layout` has, within a memory limit that depends on their length.
fn open_with_memory_limit(
    disk: &mut MemDisk,
    layout: &Layout,
) -> Result<(RevisionLog, Recovered), RevLogError> {
    let total_bytes = layout.files.values().map(Vec::len).sum();
    let reader = disk.reader();

    memory::with_limit(total_bytes, MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        RevisionLog::open(disk, reader, dir(), OPTS)
    })
}
