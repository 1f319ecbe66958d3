//! A record of the audit log, and its JSON lines.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use norn_mvcc::KeyRange;
use norn_node::KeyChange;

/// Keys and names are cut to this length, so that a line cannot be as large as a request.
const TEXT_BYTES_MAX: usize = 4 << 10;

/// The client that has made a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin {
    pub(crate) address: Option<SocketAddr>,
    /// The CommonName of the connection's verified certificate. It is only reported: permissions
    /// depend on the call's `Credentials` alone.
    pub(crate) certificate: Option<Arc<str>>,
    /// The client's RPC. The request may be only one step of it.
    pub(crate) rpc: Option<&'static str>,
}

#[derive(Debug)]
pub(crate) enum Field {
    Number(i64),
    /// A member or lease ID. It is written in hexadecimal, as `nornctl` prints it.
    Id(u64),
    Text(Vec<u8>),
    /// Text that is never cut.
    WholeText(Vec<u8>),
}

impl Field {
    /// Copies the text, because a slice would keep its whole request in memory.
    pub(crate) fn text(text: impl AsRef<[u8]>) -> Field {
        let text = text.as_ref();
        // One more byte shows that it was cut.
        Field::Text(text[..text.len().min(TEXT_BYTES_MAX + 1)].to_vec())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) time: Duration,
    pub(crate) user: String,
    pub(crate) origin: Origin,
    pub(crate) operation: &'static str,
    pub(crate) fields: Vec<(&'static str, Field)>,
    /// The changed keys. Each change gets a line of its own.
    pub(crate) changes: Vec<KeyChange>,
    pub(crate) result: String,
    /// Whether the request was rejected before it reached the Raft log.
    pub(crate) is_rejected: bool,
}

impl Record {
    /// Copies the keys of the changes, for the same reason as [`Field::text`].
    pub(crate) fn detach_keys(&mut self) {
        let detach = |key: &mut Bytes| {
            *key = Bytes::copy_from_slice(&key[..key.len().min(TEXT_BYTES_MAX + 1)]);
        };
        for change in &mut self.changes {
            match change {
                KeyChange::Put { key, .. }
                | KeyChange::Delete { range: KeyRange::Key(key) | KeyRange::From(key), .. } => {
                    detach(key);
                }
                KeyChange::Delete { range: KeyRange::Between(start, end), .. } => {
                    detach(start);
                    detach(end);
                }
            }
        }
    }

    /// The approximate size in memory.
    pub(super) fn size(&self) -> usize {
        let field = |(_, field): &(&str, Field)| match field {
            Field::Text(text) | Field::WholeText(text) => text.len(),
            _ => 0,
        };
        let change =
            |change| describe_change(change).map_or(0, |text| text.key.len() + text.end.len());
        size_of::<Record>()
            + size_of_val(&self.fields[..])
            + size_of_val(&self.changes[..])
            + self.user.len()
            + self.origin.certificate.as_deref().map_or(0, str::len)
            + self.fields.iter().map(field).sum::<usize>()
            + self.changes.iter().map(change).sum::<usize>()
    }

    pub(super) fn line_count(&self) -> u64 {
        self.changes.len().max(1) as u64
    }

    /// The lines, each with its newline.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let mut head = format!("{{\"time\":\"{}\"", norn_go::timestamp(self.time));
        if !self.user.is_empty() {
            write_text(&mut head, "user", self.user.as_bytes());
        }
        if let Some(address) = self.origin.address {
            write_text(&mut head, "address", address.to_string().as_bytes());
        }
        if let Some(name) = &self.origin.certificate {
            write_text(&mut head, "certificate", name.as_bytes());
        }
        if let Some(rpc) = self.origin.rpc.filter(|rpc| *rpc != self.operation) {
            write_text(&mut head, "rpc", rpc.as_bytes());
        }
        write_text(&mut head, "operation", self.operation.as_bytes());

        let mut tail = String::new();
        for (name, field) in &self.fields {
            write_field(&mut tail, name, field);
        }
        if !self.result.is_empty() {
            write_text(&mut tail, "result", self.result.as_bytes());
        }

        // A record without changes still has one line.
        let changes = self.changes.iter().filter_map(describe_change).map(Some);
        changes.chain(self.changes.is_empty().then_some(None)).map(move |change| {
            let mut line = head.clone();
            if let Some(ChangeText { kind, key, end, detail }) = change {
                write_text(&mut line, "change", kind.as_bytes());
                write_text(&mut line, "key", key);
                if !end.is_empty() {
                    write_text(&mut line, "range_end", end);
                }
                if let Some((name, field)) = detail {
                    write_field(&mut line, name, &field);
                }
            }
            line + &tail + "}\n"
        })
    }
}

struct ChangeText<'a> {
    kind: &'static str,
    key: &'a [u8],
    /// As in a request: empty for one key, and a zero byte for no end.
    end: &'a [u8],
    detail: Option<(&'static str, Field)>,
}

fn describe_change(change: &KeyChange) -> Option<ChangeText<'_>> {
    match change {
        KeyChange::Put { key, lease } => {
            let detail = (*lease != 0).then(|| ("lease", Field::Id(lease.cast_unsigned())));
            Some(ChangeText { kind: "put", key, end: &[], detail })
        }
        KeyChange::Delete { range, deleted } => {
            let (key, end): (_, &[u8]) = match range {
                KeyRange::Key(key) => (key, &[]),
                KeyRange::Between(start, end) => (start, end),
                KeyRange::From(start) => (start, &[0]),
            };
            let detail = Some(("deleted", Field::Number(*deleted)));
            Some(ChangeText { kind: "delete", key, end, detail })
        }
    }
}

fn write_field(line: &mut String, name: &str, field: &Field) {
    match field {
        Field::Number(number) => write!(line, ",\"{name}\":{number}"),
        Field::Id(id) => write!(line, ",\"{name}\":\"{id:x}\""),
        Field::Text(text) => return write_text(line, name, text),
        Field::WholeText(text) => return write_whole_text(line, name, text),
    }
    .expect("writing to a string");
}

fn write_text(line: &mut String, name: &str, mut text: &[u8]) {
    if text.len() > TEXT_BYTES_MAX {
        text = &text[..TEXT_BYTES_MAX];
        line.extend([",\"", name, "_truncated\":true"]);
    }
    write_whole_text(line, name, text);
}

/// Writes bytes as a string, or in base64 under another name if they are not UTF-8.
fn write_whole_text(line: &mut String, name: &str, text: &[u8]) {
    line.extend([",\"", name]);
    let Ok(text) = std::str::from_utf8(text) else {
        return line.extend(["_base64\":\"", &BASE64_STANDARD.encode(text), "\""]);
    };

    line.push_str("\":\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => line.extend(['\\', c]),
            // JSON allows DEL and the C1 controls unescaped, but a terminal would interpret them.
            c if c.is_control() => line.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => line.push(c),
        }
    }
    line.push('"');
}
