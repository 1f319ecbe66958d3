//! The keys that a user may read and write: the permissions of all its roles, merged into disjoint
//! ranges.

use bytes::Bytes;
use norn_mvcc::KeyRange;
use norn_proto::authpb::{Permission, permission};

use super::Access;

/// A key range: inclusive start and exclusive end. `None` means unbounded.
type Span = (Bytes, Option<Bytes>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MergedPermissions {
    read: Vec<Span>,
    write: Vec<Span>,
}

impl MergedPermissions {
    pub(super) fn new<'a>(permissions: impl Iterator<Item = &'a Permission>) -> MergedPermissions {
        let mut read = Vec::new();
        let mut write = Vec::new();

        for permission in permissions {
            let span = span(&KeyRange::new(permission.key.clone(), permission.range_end.clone()));
            let kind = permission.perm_type();
            if kind != permission::Type::Write {
                read.push(span.clone());
            }
            if kind != permission::Type::Read {
                write.push(span);
            }
        }

        MergedPermissions { read: merge_spans(read), write: merge_spans(write) }
    }

    /// Whether the user has this access to all keys of the range.
    pub(super) fn allows(&self, access: Access, range: &KeyRange) -> bool {
        let spans = match access {
            Access::Read => &self.read,
            Access::Write => &self.write,
        };
        let (start, end) = span(range);

        // Spans are disjoint and not adjacent, so a range is granted only if a single span contains
        // it.
        let before = spans.partition_point(|(from, _)| *from <= start);
        let Some((_, to)) = spans[..before].last() else { return false };
        match (to, end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(to), Some(end)) => start < *to && end <= *to,
        }
    }
}

fn span(range: &KeyRange) -> Span {
    match range {
        KeyRange::Key(key) => {
            // Appending a zero byte gives the smallest key after `key`.
            let next = [&key[..], &[0]].concat();
            (key.clone(), Some(next.into()))
        }
        KeyRange::Between(start, end) => (start.clone(), Some(end.clone())),
        KeyRange::From(start) => (start.clone(), None),
    }
}

/// Sorts the spans, and joins those that overlap or are adjacent.
fn merge_spans(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort();
    let mut merged: Vec<Span> = Vec::new();

    for (from, to) in spans {
        match merged.last_mut() {
            // An unbounded span contains all later ones.
            Some((_, None)) => break,
            Some((_, Some(end))) if from <= *end => match to {
                Some(to) => *end = to.max(std::mem::take(end)),
                None => merged.last_mut().expect("matched above").1 = None,
            },
            _ => merged.push((from, to)),
        }
    }

    let are_apart =
        |(_, end): &Span, (next_start, _): &Span| end.as_ref().is_some_and(|end| end < next_start);
    assert!(merged.is_sorted_by(are_apart), "spans touch: {merged:?}");
    merged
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
        let granted = MergedPermissions::new(all.iter());
        let has = |access, key, end| granted.allows(access, &KeyRange::new(bytes(key), bytes(end)));

        assert!(has(Access::Read, "b", "e"), "spans two permissions");
        assert!(has(Access::Read, "a", "f") && !has(Access::Read, "a", "f\0"));
        assert!(has(Access::Read, "k", "") && !has(Access::Read, "k", "l"));
        assert!(!has(Access::Write, "b", "") && has(Access::Write, "c", ""));
        assert!(has(Access::Write, "x", "\0") && has(Access::Write, "y", "z"));
        assert!(!has(Access::Read, "x", ""), "write permission does not imply read permission");
        assert!(!has(Access::Write, "w", "\0"));
    }

    proptest! {
        /// With single-letter keys, checking a range agrees with checking each of its keys.
        #[test]
        fn a_range_is_granted_if_each_of_its_keys_is(
            given in prop::collection::vec((0u8..12, 1u8..6), 0..6),
            start in 0u8..12,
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

            let granted = MergedPermissions::new(permissions.iter());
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
