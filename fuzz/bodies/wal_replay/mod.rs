//! Opens a write-ahead log after a known history and a known fault, and demands the right result:
//! exactly these entries, or a refusal that names the damaged record.
//!
//! `history` writes the log, `layout` finds its records while they are intact, and `verdict`
//! derives the right result from the damage. None of them asks the reader under test.

mod arbitrary;
mod checks;
mod contradiction;
mod history;
mod layout;
mod verdict;

use norn_storage::wal::WalOptions;

use crate::choices::FuzzInput;
use crate::damage::Damage;
use crate::wal_reference::FRAME_HEADER_BYTES;
use contradiction::Contradiction;
use history::History;
use layout::{Layout, TYPE_OFFSET};

const OPTS: WalOptions = WalOptions { segment_bytes: 2048, spare_pieces: 3 };

/// Opens any files, a damaged log, an intact one, or one whose records contradict each other. The
/// first byte selects which. Faults are chosen before the history, which takes all other bytes.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 8 {
        0 => arbitrary::check(&mut choices),
        2 => check_intact(&mut choices),
        3 => check_contradiction(&mut choices),
        _ => check_damage(&mut choices),
    }
}

fn check_intact(choices: &mut FuzzInput<'_>) {
    let start_choice = choices.byte();
    let history = History::write(choices);
    let start = history.choose_start(start_choice);

    let layout = Layout::read(&history.disk);
    let replay = layout.replay(start);
    history.assert_replayed(&replay, start);

    checks::check_intact(&history, &layout, start);
}

fn check_contradiction(choices: &mut FuzzInput<'_>) {
    let contradiction = Contradiction::choose(choices);
    let history = History::write(choices);

    contradiction.check(history);
}

fn check_damage(choices: &mut FuzzInput<'_>) {
    let damage = Damage::choose(choices);
    let frames_from_end = usize::from(choices.byte());
    let byte_in_frame = choose_byte_in_frame(choices);
    let start_choice = choices.byte();
    let history = History::write(choices);
    let start = history.choose_start(start_choice);

    let layout = Layout::read(&history.disk);
    history.assert_replayed(&layout.replay(start), start);

    // Most rules are about the end of the log, so frames are counted from there.
    let (position, offset) = layout.locate(frames_from_end, byte_in_frame);
    let mut disk = history.disk.snapshot_image();
    let damaged = damage.apply(&mut disk, &layout.segments[position].file, offset);

    let verdict = verdict::judge(&layout, start, position, damaged.as_deref());
    checks::check_followers_reads(&history, &layout, &disk, verdict.first_damage);
    checks::check_scrub(&history, &layout, &disk, &verdict);
    checks::check_open(disk, start, history.wal.mark(), &verdict);
}

/// Chooses the header or the type as often as any other byte, because no checksum covers them.
fn choose_byte_in_frame(choices: &mut FuzzInput<'_>) -> usize {
    let part = choices.below(4);
    let offset = usize::from(choices.u16());

    match part {
        0 => offset % FRAME_HEADER_BYTES,
        1 => FRAME_HEADER_BYTES + TYPE_OFFSET,
        _ => offset,
    }
}
