//! The bucket names of etcd's database.

use norn_storage::revlog::Table;

/// Tables of the state, by the names of their buckets.
pub(crate) const TABLES: [Table; 9] = [
    Table::Alarm,
    Table::Auth,
    Table::AuthRoles,
    Table::AuthUsers,
    Table::Cluster,
    Table::Lease,
    Table::Members,
    Table::MembersRemoved,
    Table::Meta,
];

/// Name of the bucket that this table has in etcd's database.
pub(crate) fn bucket_name(table: Table) -> &'static str {
    match table {
        Table::Alarm => "alarm",
        Table::Auth => "auth",
        Table::AuthRoles => "authRoles",
        Table::AuthUsers => "authUsers",
        Table::Cluster => "cluster",
        Table::Lease => "lease",
        Table::Members => "members",
        Table::MembersRemoved => "members_removed",
        Table::Meta => "meta",
    }
}

/// Bucket of the keys with all their revisions.
pub(crate) const KEY_BUCKET: &str = "key";
