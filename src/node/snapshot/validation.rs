//! Checks the records of a received state, whether it has arrived as a database or as segments.
//! A checksum shows only that a record is as its sender wrote it.

use std::fmt;

use bytes::Bytes;
use norn_mvcc::Revision;
use norn_proto::mvccpb;
use norn_storage::revlog::{RevisionRecord, Table, TableRecord, VALUE_BYTES_MAX};
use prost::Message as _;

use crate::members::Members;
use crate::state::buckets::bucket_name;

/// What startup needs to know about a state whose records are all valid.
pub(crate) struct DatabaseSummary {
    /// Index and term of the last entry that the database has applied, or 0.
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) revisions: usize,
    pub(crate) members: Members,
    pub(crate) cluster_version: Option<String>,
}

/// A record that no server can have written.
#[derive(Debug)]
pub(super) enum InvalidRecord {
    RevisionKey { len: usize },
    Order { main: i64, sub: i64, last: (i64, i64) },
    Encoding { main: i64, sub: i64, error: prost::DecodeError },
    Value { main: i64, sub: i64, len: usize },
    EmptyKey { table: Table },
    RevisionInRow { table: Table, key: Bytes },
}

impl fmt::Display for InvalidRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InvalidRecord::RevisionKey { len } => write!(f, "a revision key of {len} bytes"),
            InvalidRecord::Order { main, sub, last } => {
                write!(f, "revision {main}.{sub} after {}.{}", last.0, last.1)
            }
            InvalidRecord::Encoding { main, sub, error } => {
                write!(f, "revision {main}.{sub}: {error}")
            }
            InvalidRecord::Value { main, sub, len } => {
                write!(f, "revision {main}.{sub}: {len} bytes that no server wrote")
            }
            InvalidRecord::EmptyKey { table } => {
                write!(f, "{}: a key of 0 bytes", bucket_name(*table))
            }
            InvalidRecord::RevisionInRow { table, key } => {
                let bucket = bucket_name(*table);
                write!(f, "{bucket}: {}: a revision that no server wrote", key.escape_ascii())
            }
        }
    }
}

pub(super) fn is_valid_number(main: i64, sub: i64) -> bool {
    (0..=Revision::MAIN_MAX).contains(&main) && (0..=i64::from(u32::MAX)).contains(&sub)
}

/// Checks that a server may have written this revision.
pub(super) fn check_revision(record: &RevisionRecord) -> Result<(), InvalidRecord> {
    let RevisionRecord { main, sub, ref value, .. } = *record;

    // The value is checked strictly, because clients get it as it is. An empty value is valid:
    // etcd's restore writes one for the artificial revision that it bumps the store to.
    let kv = mvccpb::KeyValue::decode(value.clone()).map_err(|error| InvalidRecord::Encoding {
        main,
        sub,
        error,
    })?;

    let is_valid = is_valid_number(main, sub)
        && (0..=main).contains(&kv.create_revision)
        && (0..=Revision::MAIN_MAX).contains(&kv.version)
        && value.len() <= VALUE_BYTES_MAX;
    if !is_valid {
        return Err(InvalidRecord::Value { main, sub, len: value.len() });
    }

    Ok(())
}

/// Checks that a server may have written this row.
pub(super) fn check_row(row: &TableRecord) -> Result<(), InvalidRecord> {
    let table = row.table;

    // bbolt writes no empty key, and neither could an export.
    if row.key.is_empty() {
        return Err(InvalidRecord::EmptyKey { table });
    }

    if let Some(value) = &row.value
        && has_revision_out_of_range(table, &row.key, value)
    {
        return Err(InvalidRecord::RevisionInRow { table, key: row.key.clone() });
    }

    Ok(())
}

/// Whether a row holds a revision from which a server cannot continue counting. Key revisions
/// continue after the last compaction, and the auth store after `authRevision`.
fn has_revision_out_of_range(table: Table, key: &[u8], value: &Bytes) -> bool {
    let main = match (table, key) {
        (Table::Meta, b"finishedCompactRev" | b"scheduledCompactRev") => {
            Revision::from_bytes(value).map(|(revision, _)| revision.main)
        }
        (Table::Auth, b"authRevision") => value.first_chunk().map(|main| i64::from_be_bytes(*main)),
        _ => None,
    };

    main.is_some_and(|main| !(0..=Revision::MAIN_MAX).contains(&main))
}
