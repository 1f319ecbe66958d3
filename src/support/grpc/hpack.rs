//! HPACK header compression (RFC 7541).

pub mod decoder;
pub mod encoder;
pub mod field;
pub mod huffman;
pub mod static_table;

pub use decoder::Decoder;
pub use encoder::Encoder;
pub use field::Field;

/// Per-field overhead that counts towards table and header list sizes (RFC 7541, section 4.1).
pub const FIELD_OVERHEAD_BYTES: usize = 32;
/// Size of the dynamic table, in both directions. It is the default, and stock clients keep it.
pub const TABLE_BYTES: usize = 4_096;
