//! A header field, stored in one allocation that all requests with this field share.

use std::fmt;
use std::sync::Arc;

use super::static_table;

/// A header field. Cloning it is cheap.
#[derive(Clone)]
pub struct Field {
    text: FieldStorage,
    /// How the connection treats the field.
    pub kind: Kind,
}

#[derive(Clone)]
enum FieldStorage {
    /// Position in the static table.
    Static(u8),
    /// The name, followed by the value.
    Own { text: Arc<[u8]>, name_len: u32 },
}

/// The meaning of a field for the connection (RFC, sections 8.2 and 8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The `:method` pseudo-header.
    Method,
    /// The `:scheme` pseudo-header.
    Scheme,
    /// The `:authority` pseudo-header.
    Authority,
    /// The `:path` pseudo-header.
    Path,
    /// The `content-length` header.
    ContentLength,
    /// A regular field, passed on to the application.
    Ordinary,
    /// A field that no request may have.
    Forbidden,
}

impl Field {
    /// A field of the static table. The first position is 0.
    pub(crate) fn from_static_table(at: usize) -> Option<Field> {
        let (name, value) = static_table::FIELDS.get(at)?;
        Some(Field {
            text: FieldStorage::Static(at as u8),
            kind: Kind::classify(name.as_bytes(), value.as_bytes()),
        })
    }

    /// Creates a field by copying its name and value.
    pub fn new(name: &[u8], value: &[u8]) -> Field {
        let mut text = Vec::with_capacity(name.len() + value.len());
        text.extend_from_slice(name);
        text.extend_from_slice(value);
        Field::from_concatenated(&text, name.len())
    }

    /// Creates a field from its name followed by its value.
    pub(crate) fn from_concatenated(text: &[u8], name_len: usize) -> Field {
        let (name, value) = text.split_at(name_len);
        let kind = Kind::classify(name, value);
        Field { text: FieldStorage::Own { text: text.into(), name_len: name_len as u32 }, kind }
    }

    /// The field name.
    pub fn name(&self) -> &[u8] {
        match &self.text {
            FieldStorage::Static(at) => static_table::FIELDS[usize::from(*at)].0.as_bytes(),
            FieldStorage::Own { text, name_len } => &text[..*name_len as usize],
        }
    }

    /// The field value.
    pub fn value(&self) -> &[u8] {
        match &self.text {
            FieldStorage::Static(at) => static_table::FIELDS[usize::from(*at)].1.as_bytes(),
            FieldStorage::Own { text, name_len } => &text[*name_len as usize..],
        }
    }

    /// Size in a table or a list.
    pub(crate) fn size(&self) -> usize {
        self.name().len() + self.value().len() + super::FIELD_OVERHEAD_BYTES
    }
}

impl Kind {
    fn classify(name: &[u8], value: &[u8]) -> Kind {
        match name {
            _ if !is_valid_value(value) => Kind::Forbidden,
            b":method" => Kind::Method,
            b":scheme" => Kind::Scheme,
            b":authority" => Kind::Authority,
            b":path" => Kind::Path,
            b"content-length" => Kind::ContentLength,
            b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding"
            | b"upgrade" => Kind::Forbidden,
            b"te" if value != b"trailers" => Kind::Forbidden,
            _ if !name.is_empty() && name.iter().all(|byte| is_name_byte(*byte)) => Kind::Ordinary,
            _ => Kind::Forbidden,
        }
    }
}

/// Whether a name may have this byte: a token of HTTP, in lower case (RFC, section 8.2.1).
fn is_name_byte(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'!' | b'#' | b'$' | b'%' | b'&' | b'\'' | b'*' | b'+' | b'^' | b'`' | b'|' | b'~')
}

/// The RFC forbids NUL, CR and LF. Like etcd, this rejects every control character but the tab.
fn is_valid_value(value: &[u8]) -> bool {
    !value.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t')
}

impl PartialEq for Field {
    fn eq(&self, other: &Field) -> bool {
        self.name() == other.name() && self.value() == other.value()
    }
}

impl Eq for Field {}

impl fmt::Debug for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name().escape_ascii(), self.value().escape_ascii())
    }
}
