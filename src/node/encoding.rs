//! Protobuf for clients: decodes requests into MVCC types, and encodes responses without copies.

pub(crate) mod convert;
pub(crate) mod nested_txn;
mod txn_items;
pub(crate) mod wire;
