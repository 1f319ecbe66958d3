//! The keys that rows work on, and the requests for them.

use std::sync::LazyLock;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;

/// The description of keys with a common prefix.
#[derive(Clone, Copy)]
pub(crate) struct Dataset {
    /// It ends with a slash.
    pub prefix: &'static str,
    /// The number of puts at the usual size.
    pub usual_count: usize,
    pub value_bytes: usize,
    pub order: Order,
    pub shape: Shape,
    pub puts_per_revision: usize,
    pub lease: i64,
}

/// The order in which keys are written.
#[derive(Clone, Copy)]
pub(crate) enum Order {
    Ascending,
    Descending,
    Random,
}

#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Short,
    /// Keys of 1 kB that differ near their start.
    Long,
    /// Keys of 1 kB that differ only at their end.
    CommonPrefix,
    /// All puts write the same key.
    OneKey,
}

/// A data set that is in the store.
#[derive(Clone, Copy)]
pub(crate) struct Stored {
    pub dataset: Dataset,
    /// The number of puts.
    pub count: usize,
    pub first_revision: i64,
    pub last_revision: i64,
}

const LONG_KEY_BYTES: usize = 1_000;
const VALUE_BYTES_MAX: usize = 1 << 20;

/// Random letters, of which every value is a part.
static LETTERS: LazyLock<Bytes> = LazyLock::new(|| {
    (0..2 * VALUE_BYTES_MAX).map(|index| b'a' + (scramble(index) % 26) as u8).collect()
});

impl Dataset {
    pub(crate) const fn new(prefix: &'static str, usual_count: usize) -> Dataset {
        Dataset {
            prefix,
            usual_count,
            value_bytes: 256,
            order: Order::Ascending,
            shape: Shape::Short,
            puts_per_revision: 100,
            lease: 0,
        }
    }

    /// Sets the size of the values, and keeps a transaction below 1 MB.
    pub(crate) const fn with_values(self, value_bytes: usize) -> Dataset {
        let fitting = 1_000_000 / value_bytes;
        let puts = if fitting < self.puts_per_revision { fitting } else { self.puts_per_revision };

        Dataset { value_bytes, puts_per_revision: puts, ..self }
    }

    pub(crate) const fn with_puts_per_revision(self, puts_per_revision: usize) -> Dataset {
        Dataset { puts_per_revision, ..self }
    }

    /// The key of the put with this number.
    pub(crate) fn key(&self, index: usize) -> Bytes {
        let prefix = self.prefix.as_bytes();
        let number = match self.order {
            Order::Ascending => index as u64,
            Order::Descending => u64::MAX - index as u64,
            Order::Random => scramble(index),
        };

        let digits = format!("{number:016x}").into_bytes();
        let key = match self.shape {
            Shape::Short => [prefix, &digits].concat(),
            Shape::Long => [prefix, &digits, &value(index, LONG_KEY_BYTES)].concat(),
            Shape::CommonPrefix => [prefix, &LETTERS[..LONG_KEY_BYTES], &digits].concat(),
            Shape::OneKey => [prefix, b"key"].concat(),
        };
        key.into()
    }

    pub(crate) fn put(&self, index: usize) -> pb::PutRequest {
        let value = value(index, self.value_bytes);
        pb::PutRequest { key: self.key(index), value, lease: self.lease, ..Default::default() }
    }

    /// The first key after all keys of the set.
    pub(crate) fn range_end(&self) -> Bytes {
        // The digit 0 follows the slash.
        format!("{}0", self.prefix.trim_end_matches('/')).into()
    }

    pub(crate) fn range(&self) -> pb::RangeRequest {
        pb::RangeRequest { range_end: self.range_end(), ..get(self.prefix.into()) }
    }

    pub(crate) fn delete(&self) -> pb::DeleteRangeRequest {
        let key = self.prefix.into();
        pb::DeleteRangeRequest { key, range_end: self.range_end(), prev_kv: false }
    }

    pub(crate) fn watch(&self) -> pb::WatchCreateRequest {
        pb::WatchCreateRequest { range_end: self.range_end(), ..watch(self.prefix.into()) }
    }
}

impl Stored {
    /// One of the keys. Consecutive numbers give keys that are far apart.
    pub(crate) fn any_key(&self, number: usize) -> Bytes {
        self.dataset.key(scramble(number) as usize % self.count)
    }

    /// A watch that receives all puts of the set from the history.
    pub(crate) fn replay(&self) -> pb::WatchCreateRequest {
        pb::WatchCreateRequest { start_revision: self.first_revision, ..self.dataset.watch() }
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.count * self.dataset.value_bytes
    }
}

/// Letters that depend on `index`.
pub(crate) fn value(index: usize, bytes: usize) -> Bytes {
    let start = scramble(index) as usize % VALUE_BYTES_MAX;
    LETTERS.slice(start..start + bytes)
}

pub(crate) fn get(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key, ..Default::default() }
}

pub(crate) fn watch(key: Bytes) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key, ..Default::default() }
}

/// A transaction without comparisons.
pub(crate) fn txn(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let operation = |request| pb::RequestOp { request: Some(request) };
    pb::TxnRequest { success: requests.into_iter().map(operation).collect(), ..Default::default() }
}

/// A number that looks random. Different indexes give different numbers.
fn scramble(index: usize) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;

    let mixed = (index as u64).wrapping_mul(ODD);
    let mixed = (mixed ^ (mixed >> 32)).wrapping_mul(ODD);
    mixed ^ (mixed >> 32)
}
