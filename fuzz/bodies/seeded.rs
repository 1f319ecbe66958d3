//! Long histories from short inputs.
//!
//! A log needs hundreds of choices to have several segments, and the fuzzer takes minutes to grow
//! an input to that length.

use crate::choices::FuzzInput;

/// The rest of the input, after up to `words_max` words of four bytes that a seed generates.
pub(crate) fn lengthen(choices: &mut FuzzInput<'_>, words_max: usize) -> Vec<u8> {
    let word_count = choices.below(words_max + 1) as u32;
    let mut state = u32::from(choices.u16());

    // A checksum mixes well enough, and never changes with a library's version as a corpus ages.
    let mut bytes = Vec::new();
    for counter in 0..word_count {
        state = crc32c::crc32c_append(state, &(counter + 1).to_le_bytes());
        bytes.extend(state.to_le_bytes());
    }

    bytes.extend(choices.rest());
    bytes
}
