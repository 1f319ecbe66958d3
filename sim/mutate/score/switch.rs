// The switches of generated mutants: a module of `norn-planted` in the mutated copy.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

const UNKNOWN: u8 = 0;
const OFF: u8 = 1;
const ON: u8 = 2;

static SWITCHES: [AtomicU8; 1 << 16] = [const { AtomicU8::new(UNKNOWN) }; 1 << 16];

#[inline]
pub fn is_on(id: usize) -> bool {
    match SWITCHES[id].load(Relaxed) {
        OFF => false,
        ON => true,
        _ => first_use(id),
    }
}

#[cold]
fn first_use(id: usize) -> bool {
    let is_on = std::env::var("NORN_GENERATED_MUTANT").is_ok_and(|text| text.parse() == Ok(id));
    SWITCHES[id].store(if is_on { ON } else { OFF }, Relaxed);
    eprintln!("reached mutant {id}");
    is_on
}
