//! The reasons why an object cannot be used.

/// Why an object cannot be used. The text follows the object's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// The object does not exist.
    #[error("is missing")]
    Missing,
    /// The bytes are not those that were written.
    #[error("is corrupt: {0}")]
    Corrupt(&'static str),
    /// The store fails every read of this object, with this error, while it serves others. A store
    /// with checksums of its own reports corruption in that way.
    #[error("is unreadable: {0}")]
    Unreadable(String),
    /// The object is intact, but was written for another backup or history.
    #[error("is foreign: {0}")]
    Foreign(&'static str),
    /// The object is intact, but was written under this other name.
    #[error("is foreign: it is a copy of {}", norn_go::quote(.0))]
    Renamed(Vec<u8>),
    /// The object has this unknown format version.
    #[error("has format {0}: use a newer nornbackup")]
    Version(u8),
    /// The object is encrypted, and there is no key.
    #[error("is encrypted: pass --encryption-key-file")]
    KeyRequired,
    /// The object is encrypted with another key.
    #[error("is encrypted with another key: check --encryption-key-file")]
    WrongKey,
    /// The object is not encrypted, and there is a key. Accepting it would let anyone who can write
    /// to the store forge history.
    #[error("is not encrypted: omit --encryption-key-file, or use another target")]
    NotEncrypted,
}

impl Defect {
    /// Whether the remedy is another key or program, so that writing on would mix two formats.
    pub(crate) fn is_configuration(&self) -> bool {
        use Defect::{KeyRequired, NotEncrypted, Version, WrongKey};
        matches!(self, Version(_) | KeyRequired | WrongKey | NotEncrypted)
    }
}
