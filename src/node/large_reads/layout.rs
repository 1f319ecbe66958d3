//! The layout of a response whose key-value pairs are not read yet.

use std::sync::OnceLock;

use bytes::Bytes;
use norn_mvcc::{OpResult, RangeScan, Store, TxnResult};

use crate::encoding::convert::{self, revision_only_header};
use crate::encoding::wire::{Header, Writer, field_bytes};

/// A part of a response, in the order of its encoding.
#[derive(Debug)]
pub(super) enum Item {
    Encoded(Bytes),
    /// The start of a nested message. Its length is set by [`Layout::measure`].
    Open {
        field: u32,
        bytes: u64,
    },
    Close,
    Pairs(Box<Pairs>),
}

/// The key-value pairs of one scan.
#[derive(Debug)]
pub(super) struct Pairs {
    pub(super) scan: RangeScan,
    pub(super) kind: PairsKind,
    /// The encoded length of the pairs, as far as it was measured.
    pub(super) bytes: u64,
    keys: OnceLock<usize>,
}

impl Pairs {
    fn unread(scan: RangeScan, kind: PairsKind) -> Item {
        Item::Pairs(Box::new(Pairs { scan, kind, bytes: 0, keys: OnceLock::new() }))
    }

    /// About how many keys the scan visits. They are counted once, because for a short scan that
    /// takes a good part of the time of reading them.
    pub(super) fn keys_to_visit(&self, store: &Store) -> usize {
        *self.keys.get_or_init(|| self.scan.keys_to_visit(store))
    }
}

/// The message that holds the pairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PairsKind {
    Range,
    Put,
    Delete,
}

impl PairsKind {
    pub(super) fn field(self) -> u32 {
        match self {
            PairsKind::Range | PairsKind::Put => 2,
            PairsKind::Delete => 3,
        }
    }

    /// Writes the fields that follow the pairs of a finished scan.
    pub(super) fn write_suffix(self, writer: &mut Writer, scan: &RangeScan) {
        if self == PairsKind::Range {
            convert::write_range_suffix(writer, scan.more(), scan.count());
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Layout(pub(super) Vec<Item>);

impl Layout {
    /// A Range, Put or DeleteRange response. `head` has the fields before its pairs.
    pub(crate) fn flat(head: Bytes, kind: PairsKind, scan: RangeScan) -> Layout {
        Layout(vec![Item::Encoded(head), Pairs::unread(scan, kind)])
    }

    /// A Txn response. Each of `scans` comes with the position of its operation, in ascending
    /// order. Positions count the ranges, puts and deletes from 0, including nested ones.
    pub(crate) fn txn(
        header: &Header,
        result: &TxnResult,
        scans: Vec<(usize, RangeScan)>,
    ) -> Layout {
        let mut scans = scans.into_iter().peekable();
        let mut position = 0;
        let mut layout = Layout::default();

        layout.push_txn(header, result, &mut || {
            position += 1;
            scans.next_if(|(operation, _)| *operation + 1 == position).map(|(_, scan)| scan)
        });

        assert!(scans.next().is_none(), "a scan belongs to none of {position} operations");
        layout
    }

    /// Appends the items of a transaction's response. `next_scan` is called once per range, put and
    /// delete, and returns its unread pairs, if any. All lengths are 0 until they are measured.
    fn push_txn(
        &mut self,
        header: &Header,
        result: &TxnResult,
        next_scan: &mut dyn FnMut() -> Option<RangeScan>,
    ) {
        self.0.push(Item::Encoded(convert::txn_prefix(header, result.succeeded)));

        for response in &result.responses {
            // Each response is a `ResponseOp` in field 3, with one nested message.
            self.0.push(Item::Open { field: 3, bytes: 0 });
            let mut push = |field, kind, head| {
                self.0.extend([Item::Open { field, bytes: 0 }, Item::Encoded(head)]);
                if let Some(scan) = next_scan() {
                    self.0.push(Pairs::unread(scan, kind));
                }
            };

            let header_at = revision_only_header;
            match response {
                OpResult::Range(range) => {
                    push(1, PairsKind::Range, convert::header_reply(&header_at(range.revision)));
                }
                OpResult::Put(put) => {
                    push(2, PairsKind::Put, convert::put_reply(&header_at(put.revision), put));
                }
                OpResult::Delete(delete) => {
                    push(
                        3,
                        PairsKind::Delete,
                        convert::delete_reply(&header_at(delete.revision), delete),
                    );
                }
                OpResult::Txn(nested) => {
                    self.0.push(Item::Open { field: 4, bytes: 0 });
                    self.push_txn(&header_at(0), nested, next_scan);
                }
            }

            self.0.extend([Item::Close, Item::Close]);
        }
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = &Pairs> {
        self.0.iter().filter_map(|item| match item {
            Item::Pairs(pairs) => Some(&**pairs),
            _ => None,
        })
    }

    pub(super) fn sorts_several_ranges(&self) -> bool {
        self.pairs().filter(|pairs| pairs.scan.needs_sorting()).count() > 1
    }

    /// The oldest revision whose records are to be read. `i64::MAX` if there are none, so that no
    /// compaction waits.
    pub(crate) fn oldest_main(&self) -> i64 {
        self.pairs().map(|pairs| pairs.scan.oldest_main()).min().unwrap_or(i64::MAX)
    }

    /// Encodes the response. `write_pairs` is called for each scan, in order.
    pub(super) fn encode(
        &self,
        writer: &mut Writer,
        write_pairs: &mut dyn FnMut(&mut Writer, &Pairs),
    ) {
        encode_until_close(&mut self.0.iter(), writer, write_pairs);
    }

    /// Sets the lengths of the nested messages from those of the pairs. Returns the total length.
    pub(super) fn measure(&mut self) -> u64 {
        // Go backwards, so that the content of a message is measured before its start.
        let mut outer = Vec::new();
        let mut length = 0;

        for item in self.0.iter_mut().rev() {
            match item {
                Item::Encoded(encoded) => length += encoded.len() as u64,
                Item::Pairs(pairs) => length += pairs.bytes,
                Item::Close => outer.push(std::mem::take(&mut length)),
                Item::Open { bytes, .. } => {
                    *bytes = length;
                    length = field_bytes(length) + outer.pop().expect("each message is closed");
                }
            }
        }

        debug_assert!(outer.is_empty(), "a message is closed, but was not opened");
        length
    }
}

/// Encodes items up to the `Close` of the current message, or to the end.
fn encode_until_close(
    items: &mut std::slice::Iter<'_, Item>,
    writer: &mut Writer,
    write_pairs: &mut dyn FnMut(&mut Writer, &Pairs),
) {
    while let Some(item) = items.next() {
        match item {
            Item::Encoded(encoded) => writer.raw(encoded),
            Item::Open { field, .. } => {
                writer.nested(*field, |writer| encode_until_close(items, writer, write_pairs));
            }
            Item::Close => return,
            Item::Pairs(pairs) => write_pairs(writer, pairs),
        }
    }
}
