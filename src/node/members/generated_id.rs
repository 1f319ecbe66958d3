//! Member IDs that empty members generate for themselves (`--initial-cluster-state=auto`).
//!
//! Their low bits are a checksum of the others. So every member can tell from the membership alone
//! which learners want to be promoted, and no file or entry has to record it.

use sha1::{Digest, Sha1};

use super::id_from_digest;

/// The bits of an ID that hold the checksum. The other 40 bits are random. One in 16 million IDs
/// from other sources passes for a generated one.
const CHECKSUM_MASK: u64 = (1 << 24) - 1;

/// Makes a member ID from random bits.
pub fn generate_member_id(random: u64) -> u64 {
    let high = random & !CHECKSUM_MASK;
    let checksum = id_from_digest(&Sha1::digest(high.to_be_bytes())) & CHECKSUM_MASK;

    high | checksum
}

/// Whether the ID comes from [`generate_member_id`].
pub fn is_generated_member_id(id: u64) -> bool {
    generate_member_id(id) == id
}
