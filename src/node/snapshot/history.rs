//! The record of a cluster's epochs in a bbolt database. etcd keeps a bucket that it does not know,
//! and so do continuous backups. An import drops it, because a member has `lineage.json`.

use bytes::Bytes;
use norn_membership::{HISTORY_BUCKET, HISTORY_KEY, Lineage};
use norn_storage::DiskRead;
use norn_storage::bbolt::{BoltError, BoltReader, FileSource, PageSource};
use norn_storage::revlog::Table;

use crate::config::Config;
use crate::state::buckets::bucket_name;
use crate::state::terms::Terms;

/// Reads the record of a database. `None` if it has none that is about its own cluster.
///
/// # Errors
/// The database is damaged.
pub fn lineage_of_database<S: PageSource>(
    database: &BoltReader<S>,
) -> Result<Option<Lineage>, BoltError> {
    let value = |bucket, key: &[u8]| value_of(database, bucket, key);
    let has_had_member = |id: u64| {
        let key = format!("{id:x}");
        let has_row = |table| matches!(value(bucket_name(table), key.as_bytes()), Ok(Some(_)));
        has_row(Table::Members) || has_row(Table::MembersRemoved)
    };

    let record = value(HISTORY_BUCKET, HISTORY_KEY)?;
    Ok(record.and_then(|record| Lineage::from_snapshot_record(&record, has_had_member)))
}

/// Reads the terms that a database records with its epochs.
///
/// # Errors
/// The database is damaged.
pub fn terms_of_database<S: PageSource>(database: &BoltReader<S>) -> Result<Terms, BoltError> {
    let record = value_of(database, HISTORY_BUCKET, HISTORY_KEY)?;
    let terms = Terms::from_json(&record.unwrap_or_default());

    // etcd keeps the record unchanged, also after a restore that has begun another log.
    let index = value_of(database, bucket_name(Table::Meta), b"consistent_index")?;
    let index = index.and_then(|bytes| bytes.first_chunk().copied()).map_or(0, u64::from_be_bytes);

    Ok(if terms.ends_at(index) { terms } else { Terms::default() })
}

fn value_of<S: PageSource>(
    database: &BoltReader<S>,
    bucket: &str,
    key: &[u8],
) -> Result<Option<Bytes>, BoltError> {
    match database.bucket(bucket.as_bytes())? {
        Some(bucket) => database.value(&bucket, key),
        None => Ok(None),
    }
}

/// Reads the record that etcd has kept in its data directory since `nornutl export`. Damage is left
/// for the import to report.
pub fn lineage_kept_by_etcd(disk: &dyn DiskRead, config: &Config) -> Option<Lineage> {
    let source = FileSource { disk, file: config.etcd_database_file() };

    lineage_of_database(&BoltReader::open_lazily(source).ok()?).ok()?
}
