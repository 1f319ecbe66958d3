//! The users and roles of a copy. They change without a revision of the keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_go as go;
use norn_storage::bbolt::BoltError;

use crate::bbolt::{BucketEdit, Database};

const SETTINGS: &str = "auth";
const USERS: &str = "authUsers";
const ROLES: &str = "authRoles";

type Rows = BTreeMap<Bytes, Bytes>;

#[derive(Clone, Debug)]
pub(super) struct Users {
    settings: Rows,
    users: Rows,
    roles: Rows,
}

impl Users {
    pub(super) fn read(database: &Database) -> Result<Users, BoltError> {
        let rows = |bucket| database.rows(bucket).map(Rows::from_iter);
        Ok(Users { settings: rows(SETTINGS)?, users: rows(USERS)?, roles: rows(ROLES)? })
    }

    /// Orders the states of one history. Enabling authentication is the only change that keeps the
    /// revision of the users and roles.
    pub(super) fn version(&self) -> (u64, bool) {
        let revision = self.settings.get(&b"authRevision"[..]);
        let revision = revision.and_then(|bytes| <[u8; 8]>::try_from(&bytes[..]).ok());

        (revision.map_or(0, u64::from_be_bytes), self.is_enabled())
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.settings.get(&b"authEnabled"[..]).is_some_and(|value| value[..] == [1])
    }

    /// The edits that give another database these users and roles.
    pub(super) fn edits(&self) -> BTreeMap<&'static str, BucketEdit> {
        let replace =
            |rows: &Rows| BucketEdit { clears: true, puts: rows.clone(), ..BucketEdit::default() };

        [(SETTINGS, &self.settings), (USERS, &self.users), (ROLES, &self.roles)]
            .map(|(bucket, rows)| (bucket, replace(rows)))
            .into()
    }

    /// Describes each way in which these users and roles differ from `base`.
    pub(super) fn differences_from(&self, base: &Users) -> Vec<String> {
        let mut differences = Vec::new();
        if self.is_enabled() != base.is_enabled() {
            let state = if self.is_enabled() { "on" } else { "off" };
            differences.push(format!("authentication is {state}"));
        }

        differences.extend(compare("user", &self.users, &base.users));
        differences.extend(compare("role", &self.roles, &base.roles));
        differences
    }
}

fn compare(noun: &str, rows: &Rows, base: &Rows) -> Vec<String> {
    let describe = |name: &Bytes| {
        let change = match (base.get(name), rows.get(name)) {
            (old, new) if old == new => return None,
            (None, _) => "added",
            (_, None) => "deleted",
            _ => "changed",
        };
        Some(format!("{noun} {} is {change}", go::quote(name)))
    };

    let names: BTreeSet<&Bytes> = rows.keys().chain(base.keys()).collect();
    names.into_iter().filter_map(describe).collect()
}
