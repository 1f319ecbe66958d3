//! A pack: consecutive segments in one object, each exactly as it was stored on its own. Their
//! checksums, and so all links between segments and snapshots, are unchanged.

use bytes::{Buf as _, BufMut as _, Bytes};

use super::defect::Defect;

/// The numbers of segments in a pack, widest first. A pack begins after a multiple of its length,
/// so each segment has only these possible packs, and finding it needs no listing. A day of one
/// segment a second is 85 wide packs.
pub(crate) const PACK_LENGTHS: [u64; 2] = [1024, 32];
/// No envelope is shorter.
const SEGMENT_BYTES_MIN: usize = 48;

/// The payload of a pack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pack {
    /// The sealed segments, in order.
    pub(crate) segments: Vec<Bytes>,
}

impl Pack {
    /// Splits a payload into its segments, without opening them.
    ///
    /// # Errors
    /// The payload is not a pack.
    pub fn parse(mut payload: Bytes) -> Result<Pack, Defect> {
        const INVALID: Defect = Defect::Corrupt("it is not a valid pack");
        let mut segments = Vec::new();
        while !payload.is_empty() {
            let len = payload.try_get_u32_le().map_err(|_| INVALID)? as usize;
            if !(SEGMENT_BYTES_MIN..=payload.len()).contains(&len) {
                return Err(INVALID);
            }
            segments.push(payload.split_to(len));
        }

        if !PACK_LENGTHS.contains(&(segments.len() as u64)) {
            return Err(INVALID);
        }
        Ok(Pack { segments })
    }

    /// The payload: each segment after its length, which has 4 bytes and is little-endian.
    pub fn encode(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        for segment in &self.segments {
            payload.put_u32_le(segment.len() as u32);
            payload.put_slice(segment);
        }
        payload
    }
}
