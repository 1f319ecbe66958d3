//! The keys that a user may read and write: the permissions of all its roles.

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_mvcc::KeyRange;
use norn_proto::authpb::{Permission, permission};

use super::Access;
use super::interval_tree::{Interval, IntervalTree};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UserPermissions {
    read: IntervalTree,
    write: IntervalTree,
}

impl UserPermissions {
    /// `permissions` must come in the order of the user's roles, which shapes the trees.
    pub(super) fn new<'a>(permissions: impl Iterator<Item = &'a Permission>) -> UserPermissions {
        let mut granted = UserPermissions::default();

        for permission in permissions {
            // A client can store any number as the type. An unknown one grants nothing.
            let Ok(kind) = permission::Type::try_from(permission.perm_type) else { continue };
            let range = KeyRange::new(permission.key.clone(), permission.range_end.clone());

            if kind != permission::Type::Write {
                granted.read.insert(Interval::new(&range));
            }
            if kind != permission::Type::Read {
                granted.write.insert(Interval::new(&range));
            }
        }

        granted
    }

    /// Whether the user has this access to all keys of the range.
    pub(super) fn allows(&self, access: Access, range: &KeyRange) -> bool {
        let granted = self.granted(access);
        let wanted = Interval::new(range);

        match range {
            KeyRange::Key(_) => granted.overlapping(&wanted).is_some(),
            KeyRange::Between(..) | KeyRange::From(_) => granted.covers(&wanted),
        }
    }

    /// Whether the user has this access to each of the keys. Each put with a lease checks all keys
    /// of that lease, so this skips those that the same permission covers.
    pub(super) fn allows_each(&self, access: Access, keys: &BTreeSet<Bytes>) -> bool {
        let mut next = keys.first();

        while let Some(key) = next {
            let wanted = Interval::new(&KeyRange::Key(key.clone()));
            let Some(permitted) = self.granted(access).overlapping(&wanted) else { return false };

            next = permitted.end().and_then(|end| keys.range::<Bytes, _>(end..).next());
        }
        true
    }

    fn granted(&self, access: Access) -> &IntervalTree {
        match access {
            Access::Read => &self.read,
            Access::Write => &self.write,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bytes(text: &str) -> Bytes {
        Bytes::copy_from_slice(text.as_bytes())
    }

    fn permission(kind: permission::Type, key: &str, range_end: &str) -> Permission {
        Permission { perm_type: kind.into(), key: bytes(key), range_end: bytes(range_end) }
    }

    #[test]
    fn adjacent_permissions_are_merged() {
        use permission::Type::{Read, Readwrite, Write};
        let all = [
            permission(Read, "a", "c"),
            permission(Readwrite, "c", "f"),
            permission(Write, "x", "\0"),
            permission(Read, "k", ""),
        ];
        let granted = UserPermissions::new(all.iter());
        let has = |access, key, end| granted.allows(access, &KeyRange::new(bytes(key), bytes(end)));

        assert!(has(Access::Read, "b", "e"), "spans two permissions");
        assert!(has(Access::Read, "a", "f") && !has(Access::Read, "a", "f\0"));
        assert!(has(Access::Read, "k", "") && !has(Access::Read, "k", "l"));
        assert!(!has(Access::Write, "b", "") && has(Access::Write, "c", ""));
        assert!(has(Access::Write, "x", "\0") && has(Access::Write, "y", "z"));
        assert!(!has(Access::Read, "x", ""), "write permission does not imply read permission");
        assert!(!has(Access::Write, "w", "\0"));
    }

    #[test]
    fn permission_of_an_unknown_type_grants_nothing() {
        let unknown = Permission { perm_type: 7, key: bytes("a"), range_end: bytes("") };
        let granted = UserPermissions::new([&unknown].into_iter());

        assert!(!granted.allows(Access::Read, &KeyRange::Key(bytes("a"))));
        assert!(!granted.allows(Access::Write, &KeyRange::Key(bytes("a"))));
    }

    proptest! {
        /// Some permissions end before they start, and some have no end.
        #[test]
        fn skipping_keys_gives_the_verdict_of_checking_each(
            given in prop::collection::vec(("[a-h]{1,2}", "([a-i]{0,2}|\\x00)"), 0..12),
            keys in prop::collection::btree_set("[a-h]{1,3}", 0..5),
        ) {
            let permissions: Vec<Permission> =
                given.iter().map(|(key, end)| permission(permission::Type::Read, key, end)).collect();
            let granted = UserPermissions::new(permissions.iter());
            let keys: BTreeSet<Bytes> = keys.iter().map(|key| bytes(key)).collect();

            let naive =
                keys.iter().all(|key| granted.allows(Access::Read, &KeyRange::Key(key.clone())));
            prop_assert_eq!(granted.allows_each(Access::Read, &keys), naive);
        }

        /// With single-letter keys, checking a range agrees with checking each of its keys.
        #[test]
        fn a_range_is_granted_if_each_of_its_keys_is(
            given in prop::collection::vec((0u8..40, 1u8..6), 0..24),
            start in 0u8..40,
            len in 1u8..8,
        ) {
            let letter = |offset: u8| Bytes::copy_from_slice(&[b'a' + offset]);
            let permissions: Vec<Permission> = given
                .iter()
                .map(|(from, len)| Permission {
                    perm_type: permission::Type::Read.into(),
                    key: letter(*from),
                    range_end: letter(from + len),
                })
                .collect();

            let granted = UserPermissions::new(permissions.iter());
            let naive =
                |offset: u8| given.iter().any(|(from, len)| (*from..from + len).contains(&offset));
            let range = KeyRange::Between(letter(start), letter(start + len));
            prop_assert_eq!(
                granted.allows(Access::Read, &range),
                (start..start + len).all(naive)
            );
            prop_assert_eq!(granted.allows(Access::Read, &KeyRange::Key(letter(start))), naive(start));
        }
    }
}
