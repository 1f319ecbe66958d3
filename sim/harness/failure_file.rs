//! The file format of a saved failure: the case, its result, and the commit that it failed on.
//!
//! ```text
//!   "norn case" | version: u32 LE | bincode 2 of [`SavedFailure`]
//! ```

use std::io::Read as _;
use std::path::Path;

use bincode::{Decode, Encode};

use crate::case_result::CaseResult;

const MAGIC: &[u8; 9] = b"norn case";
const VERSION: u32 = 1;
const BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SavedFailure {
    /// The flags of the case, as on a command line.
    pub flags: Vec<String>,
    /// Commit of the source that the case failed on.
    pub commit: String,
    /// Hash of the run's trace.
    pub hash: u64,
    /// The invariant that was violated. `None`: the run passed.
    pub invariant: Option<String>,
}

fn bincode_config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<BYTES_MAX>()
}

impl SavedFailure {
    pub fn new(flags: Vec<String>, ran: &CaseResult, commit: &str) -> SavedFailure {
        SavedFailure {
            flags,
            commit: commit.to_owned(),
            hash: ran.stats.hash,
            invariant: ran.invariant.clone(),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [MAGIC.as_slice(), &VERSION.to_le_bytes()].concat();
        bytes.extend(bincode::encode_to_vec(self, bincode_config()).expect("memory takes it"));
        bytes
    }

    /// # Errors
    /// The bytes are not a file of this format and version.
    pub fn decode(bytes: &[u8]) -> Result<SavedFailure, String> {
        let rest = bytes.strip_prefix(MAGIC).ok_or("no case of norn-sim")?;
        let (version, rest) = rest.split_first_chunk().ok_or("cut short")?;
        let version = u32::from_le_bytes(*version);
        if version != VERSION {
            return Err(format!("of version {version}; this is {VERSION}"));
        }
        match bincode::decode_from_slice(rest, bincode_config()) {
            Ok((kept, length)) if length == rest.len() => Ok(kept),
            Ok((_, length)) => Err(format!("{} bytes too long", rest.len() - length)),
            Err(error) => Err(format!("damaged: {error}")),
        }
    }

    /// Replaces the file atomically, so that an interruption leaves the previous case.
    pub fn write(&self, file: &Path) -> Result<(), String> {
        let partial = file.with_added_extension("part");
        let written = std::fs::write(&partial, self.encode());

        let renamed = written.and_then(|()| std::fs::rename(&partial, file));
        renamed.map_err(|e| format!("{}: {e}", file.display()))
    }

    /// # Errors
    /// The file cannot be read, or has no case in it.
    pub fn read(file: &Path) -> Result<SavedFailure, String> {
        let with_path = |error: String| format!("{}: {error}", file.display());
        let from = std::fs::File::open(file).map_err(|e| with_path(e.to_string()))?;
        let mut bytes = Vec::new();
        let read = from.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
        read.map_err(|e| with_path(e.to_string()))?;
        if bytes.len() > BYTES_MAX {
            return Err(with_path(format!("no case of norn-sim: over {BYTES_MAX} bytes")));
        }
        SavedFailure::decode(&bytes).map_err(with_path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> SavedFailure {
        let flags = vec!["--seed".to_owned(), "7".to_owned()];
        let commit = "abc".to_owned();
        let invariant = Some("Water flows down.".to_owned());
        SavedFailure { flags, commit, hash: 0x1234_5678_9abc_def0, invariant }
    }

    #[test]
    fn failure_file_round_trips() {
        let read = SavedFailure::decode(&sample().encode()).unwrap();
        assert_eq!(read, sample());
    }

    #[test]
    fn corrupt_failure_file_is_rejected() {
        let whole = sample().encode();
        for len in 0..whole.len() {
            assert!(SavedFailure::decode(&whole[..len]).is_err(), "cut at {len}");
        }
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 0xff;
            // Damage can turn a flag or a seed into another valid one. The hash in the file shows
            // that later.
            let _ = SavedFailure::decode(&bytes);
        }
        assert!(SavedFailure::decode(&[whole, vec![0]].concat()).is_err());
    }
}
