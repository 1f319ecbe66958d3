//! The MVCC store compared with the naive model from its own tests, under arbitrary operations,
//! compactions and restarts.

use crate::choices::FuzzInput;
use model::{Action, StoreAndModel};

#[path = "../../src/mvcc/tests/model/mod.rs"]
mod model;

const STEPS_MAX: usize = 120;

/// Number of keys. The model refers to each by its number.
const KEYS: usize = 14;
/// Number of range ends: each key, then an end that means a single key, then [`UNBOUNDED_END`].
const RANGE_ENDS: usize = KEYS + 2;
const UNBOUNDED_END: u8 = 15;

pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    let mut pair = StoreAndModel::new();

    let mut steps = 0;
    while !choices.is_done() && steps < STEPS_MAX {
        steps += 1;
        match next_action(&mut choices) {
            Some(action) => pair.run(&action),
            None => pair.restart(),
        }
    }

    pair.finish_compaction();
    pair.restart();
    pair.run(&Action::Events { a: 0, b: UNBOUNDED_END, back: 11 });
}

/// The next operation, or `None` for a restart. The bounds are those of the model's own strategy.
fn next_action(choices: &mut FuzzInput<'_>) -> Option<Action> {
    let kind = choices.byte() % 32;
    let mut below = |n: usize| choices.below(n) as u8;

    Some(match kind {
        0..=13 => {
            let op_count = 1 + below(3);
            let ops = (0..op_count).map(|_| (below(4), below(KEYS), below(6)));
            Action::Txn(ops.collect())
        }
        14..=23 => Action::Range {
            a: below(KEYS),
            b: below(RANGE_ENDS),
            back: below(8),
            limit: below(6),
            order: below(3),
            target: below(5),
            flags: below(8),
            bounds: below(6),
        },
        24..=26 => Action::Compact { back: below(8), steps: below(9) },
        27 | 28 => Action::Events { a: below(KEYS), b: below(RANGE_ENDS), back: below(12) },
        29 | 30 => Action::Hash { back: below(5) },
        _ => return None,
    })
}
