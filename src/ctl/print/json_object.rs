//! A writer of JSON objects that omits empty fields, as Go's `omitempty` does.

use std::fmt::Display;

use norn_go as go;

use super::output::Output;

/// A JSON object that is being written. Methods named `..._always` write a field even if it is
/// empty or 0; the others leave it out.
pub(super) struct JsonObject<'a, 'w> {
    out: &'a mut Output<'w>,
    has_fields: bool,
}

/// Writes an object with the fields that `fill` adds.
pub(super) fn object(out: &mut Output<'_>, fill: impl FnOnce(&mut JsonObject<'_, '_>)) {
    out.write(b"{");
    fill(&mut JsonObject { out, has_fields: false });
    out.write(b"}");
}

pub(super) fn array<T>(out: &mut Output<'_>, items: &[T], write: impl Fn(&mut Output<'_>, &T)) {
    out.write(b"[");
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.write(b",");
        }
        write(out, item);
    }
    out.write(b"]");
}

/// An array that is `null` when it is empty, like one that Go builds with `append`.
pub(super) fn nullable<T>(out: &mut Output<'_>, items: &[T], write: impl Fn(&mut Output<'_>, &T)) {
    if items.is_empty() { out.write(b"null") } else { array(out, items, write) }
}

pub(super) fn base64_string(out: &mut Output<'_>, bytes: &[u8]) {
    out.write(b"\"");
    out.write_base64(bytes);
    out.write(b"\"");
}

impl<'w> JsonObject<'_, 'w> {
    /// Writes the name of a field. The caller must write its value.
    pub(super) fn field(&mut self, name: &str) -> &mut Output<'w> {
        self.out.write(if self.has_fields { b",\"" } else { b"\"" });
        self.out.write(name.as_bytes());
        self.out.write(b"\":");

        self.has_fields = true;
        self.out
    }

    /// Adds a number or a boolean.
    pub(super) fn plain<T: Display + Default + PartialEq>(&mut self, name: &str, value: T) {
        if value != T::default() {
            self.plain_always(name, value);
        }
    }

    pub(super) fn plain_always(&mut self, name: &str, value: impl Display) {
        write!(self.field(name), "{value}");
    }

    /// Adds an ID, as a hexadecimal string if `hex`.
    pub(super) fn id(&mut self, name: &str, value: u64, hex: bool) {
        if hex { write!(self.field(name), "\"{value:x}\"") } else { self.plain(name, value) }
    }

    pub(super) fn string(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.string_always(name, value);
        }
    }

    pub(super) fn string_always(&mut self, name: &str, value: &str) {
        self.plain_always(name, go::json_string(value));
    }

    pub(super) fn strings(&mut self, name: &str, items: &[String]) {
        if !items.is_empty() {
            array(self.field(name), items, |out, item| out.write(go::json_string(item).as_bytes()));
        }
    }

    pub(super) fn bytes(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            base64_string(self.field(name), value);
        }
    }

    pub(super) fn object<T>(
        &mut self,
        name: &str,
        value: Option<&T>,
        fill: impl FnOnce(&mut JsonObject<'_, '_>, &T),
    ) {
        if let Some(value) = value {
            object(self.field(name), |json| fill(json, value));
        }
    }

    pub(super) fn objects<T>(
        &mut self,
        name: &str,
        items: &[T],
        fill: impl Fn(&mut JsonObject<'_, '_>, &T),
    ) {
        if !items.is_empty() {
            self.objects_always(name, items, fill);
        }
    }

    pub(super) fn objects_always<T>(
        &mut self,
        name: &str,
        items: &[T],
        fill: impl Fn(&mut JsonObject<'_, '_>, &T),
    ) {
        array(self.field(name), items, |out, item| object(out, |json| fill(json, item)));
    }
}
