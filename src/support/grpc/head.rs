//! The header fields of one request.

use crate::hpack::Field;
use crate::hpack::field::Kind;

/// What a field counts for in the size of a header list, besides its name and value.
const FIELD_BYTES: usize = 32;

/// The validated header fields of a request. Pseudo-headers come first.
#[derive(Clone, Debug)]
pub struct RequestHead {
    fields: Vec<Field>,
    method: u8,
    path: u8,
    /// The size of the header list, as RFC 9113, section 6.5.2, defines it.
    pub(crate) bytes: usize,
    /// The value of `content-length`, if present.
    pub content_length: Option<u64>,
}

impl RequestHead {
    /// Validates the fields of a request (RFC, section 8.3). `None` if they are malformed. Any
    /// `:authority` is accepted, because etcd clients send URLs, address lists and socket paths in
    /// it.
    pub fn new(fields: Vec<Field>) -> Option<RequestHead> {
        let mut method = None;
        let mut path = None;
        let mut scheme = None;
        let mut authority = None;
        let mut content_length = None;
        let mut seen_regular = false;
        let mut bytes = 0;

        for (at, field) in fields.iter().enumerate() {
            bytes += field.name().len() + field.value().len() + FIELD_BYTES;
            let slot = match field.kind {
                Kind::Method => &mut method,
                Kind::Path => &mut path,
                Kind::Scheme => &mut scheme,
                Kind::Authority => &mut authority,
                Kind::Forbidden => return None,
                Kind::ContentLength => {
                    seen_regular = true;
                    let length = std::str::from_utf8(field.value()).ok()?.parse().ok()?;
                    if content_length.replace(length).is_some_and(|other| other != length) {
                        return None;
                    }
                    continue;
                }
                Kind::Ordinary => {
                    seen_regular = true;
                    continue;
                }
            };
            // A pseudo-header appears at most once, and before all regular fields.
            if seen_regular || slot.replace(at as u8).is_some() {
                return None;
            }
        }

        let method = method?;
        let path = path?;
        scheme?;
        let head = RequestHead { fields, method, path, bytes, content_length };
        (!head.path().is_empty()).then_some(head)
    }

    /// The value of `:method`.
    pub fn method(&self) -> &[u8] {
        self.fields[usize::from(self.method)].value()
    }

    /// The path with its query.
    pub fn path(&self) -> &[u8] {
        self.fields[usize::from(self.path)].value()
    }

    /// The first value with this name. The name is in lower case.
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.fields.iter().find(|field| field.name() == name).map(Field::value)
    }

    /// All fields with their names, pseudo-headers first.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields.iter().map(|field| (field.name(), field.value()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(fields: &[(&str, &str)]) -> Option<RequestHead> {
        RequestHead::new(
            fields
                .iter()
                .map(|(name, value)| Field::new(name.as_bytes(), value.as_bytes()))
                .collect(),
        )
    }

    #[test]
    fn malformed_request_headers_are_rejected() {
        let good = [(":method", "POST"), (":path", "/a"), (":scheme", "http")];
        assert!(head(&good).is_some());
        assert!(
            head(
                &[&good[..], &[(":authority", "#initially=[unix:/x, http://a b]"), ("x", "1")]]
                    .concat()
            )
            .is_some()
        );
        for (missing, _) in good {
            let others: Vec<_> = good.into_iter().filter(|(name, _)| *name != missing).collect();
            assert!(head(&others).is_none(), "no {missing}");
        }
        for (name, value) in [
            (":method", "GET"),
            (":status", "200"),
            (":unknown", "1"),
            ("Upper", "1"),
            ("", "1"),
            ("connection", "close"),
            ("te", "gzip"),
            ("x", "a\nb"),
            ("content-length", "-1"),
        ] {
            assert!(head(&[&good[..], &[(name, value)]].concat()).is_none(), "{name}: {value}");
        }
        assert!(
            head(&[("x", "1"), good[0], good[1], good[2]]).is_none(),
            "a pseudo-header comes late"
        );
        assert!(head(&[good[0], (":path", ""), good[2]]).is_none(), "an empty path");
        let lengths = [&good[..], &[("content-length", "1"), ("content-length", "2")]].concat();
        assert!(head(&lengths).is_none());
    }
}
