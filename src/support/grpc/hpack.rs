//! HPACK header compression (RFC 7541).

pub(crate) mod decoder;
pub(crate) mod encoder;
pub(crate) mod field;
pub(crate) mod huffman;
pub(crate) mod static_table;

pub(crate) use decoder::Decoder;
pub(crate) use encoder::Encoder;
pub(crate) use field::Field;

/// Per-field overhead that counts towards table and header list sizes (RFC 7541, section 4.1).
pub(crate) const FIELD_OVERHEAD_BYTES: usize = 32;
/// Size of the dynamic table, in both directions. It is the default, and stock clients keep it.
pub(crate) const TABLE_BYTES: usize = 4_096;
