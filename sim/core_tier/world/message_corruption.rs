//! Peer messages that are corrupted in transit. Connections have checksums and frames have lengths,
//! so a corrupt message is never delivered: the connection closes and the message is lost. The
//! decoder must still reject it without panicking.

use bytes::Bytes;
use norn_harness::failure::Failure;
use norn_harness::fault::FaultKind;
use norn_harness::panics;
use norn_harness::record::EventKind;
use norn_raft::{Message, codec};

use super::World;

/// Maximum number of consecutive bytes that are overwritten.
const CORRUPT_BYTES_MAX: u64 = 8;

impl World {
    /// Occasionally corrupts a message and decodes it. Returns true if it was corrupted, and is
    /// therefore lost.
    pub(super) fn maybe_corrupt_message(&mut self, from: usize, message: &Message) -> bool {
        let permille = self.options.garble_permille;
        if permille == 0 || self.is_healed || !self.corruption_rng.chance_permille(permille) {
            return false;
        }
        self.trace.record(self.now, EventKind::Fault { kind: FaultKind::Garble, node: Some(from) });

        // The intact encoding must decode to the same message.
        let mut bytes = Vec::new();
        codec::encode_message_into(message, &mut bytes);
        let read = codec::decode_message(Bytes::from(bytes.clone()));
        if read.as_ref() != Ok(message) {
            let detail = format!("{message:?}\ndecoded: {read:?}");
            self.fail(Failure::new("A peer message survives encoding and decoding.", detail));
            return true;
        }

        self.corrupt_bytes(&mut bytes);
        let frame = Bytes::from(bytes);
        if let Err(panic) = panics::catch(|| codec::decode_message(frame.clone())) {
            let detail = format!("{message:?}, corrupted: {frame:?}: {panic}");
            self.fail(Failure::new("A corrupt peer message is rejected.", detail));
        }
        true
    }

    /// Truncates the bytes, or overwrites some of them.
    fn corrupt_bytes(&mut self, bytes: &mut Vec<u8>) {
        let rng = &mut self.corruption_rng;
        let at = rng.below(bytes.len() as u64) as usize;
        if rng.chance_permille(300) {
            return bytes.truncate(at);
        }

        let len = rng.between(1, CORRUPT_BYTES_MAX) as usize;
        for byte in bytes.iter_mut().skip(at).take(len) {
            *byte = rng.next() as u8;
        }
    }
}
