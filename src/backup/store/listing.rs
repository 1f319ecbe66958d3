//! Adapts S3 listings to the S3 library, which has two limits. It fails a whole listing for one key
//! that is not a clean path, such as `a//b`. It also knows only ListObjectsV2, so the first page of
//! a store that has only version 1 would be mistaken for the whole listing.

use std::sync::Arc;

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest};

/// Begins a continuation token that is made up for a page of the first version. The rest is the
/// page's last key, percent-encoded.
const MARKER_PREFIX: &str = "nornbackup-marker:";

/// An extension of a request for the page after a key, in the first version.
#[derive(Clone)]
pub(crate) struct Marker {
    pub encoded_key: String,
    /// `None`: requests are not signed.
    pub credential: Option<Arc<AwsCredential>>,
    pub region: String,
}

impl Marker {
    /// The key in a continuation token that [`adapt_page`] has made up.
    pub(crate) fn key_in(token: &str) -> Option<&str> {
        token.strip_prefix(MARKER_PREFIX)
    }

    /// Adds the parameter that the library cannot send, and signs the request again.
    pub(crate) fn apply(&self, request: &mut HttpRequest) -> Result<(), HttpError> {
        let uri = format!("{}&marker={}", request.uri(), self.encoded_key).parse::<http::Uri>();
        *request.uri_mut() = uri.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;

        let Some(credential) = &self.credential else { return Ok(()) };
        let signed =
            AwsAuthorizer::new(credential, "s3", &self.region).try_authorize(request, None);
        signed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))
    }
}

/// The page as the library needs it.
pub(crate) fn adapt_page(page: &str) -> String {
    let mut adapted = escape_foreign_keys(page);

    let is_truncated = last_element(page, "IsTruncated").is_some_and(|text| text.trim() == "true");
    if is_truncated
        && last_element(page, "NextContinuationToken").is_none()
        && let Some(end) = adapted.rfind("</ListBucketResult>")
    {
        let key = last_element(page, "NextMarker").or(last_element(page, "Key"));
        let key = unescape_xml(key.unwrap_or_default());
        let key: String = key.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let token = format!("<NextContinuationToken>{MARKER_PREFIX}{key}</NextContinuationToken>");
        adapted.insert_str(end, &token);
    }
    adapted
}

/// The text of the last element with this name.
fn last_element<'a>(page: &'a str, name: &str) -> Option<&'a str> {
    Some(page.rsplit_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

fn unescape_xml(text: &str) -> String {
    let mut parts = text.split('&');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for (name, rest) in parts.map(|part| part.split_once(';').unwrap_or(("amp", part))) {
        let named = [("amp", '&'), ("lt", '<'), ("gt", '>'), ("quot", '"'), ("apos", '\'')];
        let named = named.into_iter().find(|(known, _)| *known == name).map(|(_, c)| c);
        plain.extend(named.or_else(|| character(name.strip_prefix('#')?)));
        plain.push_str(rest);
    }
    plain
}

/// The character that the number in a reference such as `&#xA;` stands for.
fn character(number: &str) -> Option<char> {
    let code = match number.strip_prefix('x') {
        Some(digits) => u32::from_str_radix(digits, 16),
        None => number.parse(),
    };
    char::from_u32(code.ok()?)
}

/// Percent-encodes the offending characters of all keys. No object of a backup has any.
fn escape_foreign_keys(page: &str) -> String {
    let mut parts = page.split("<Key>");
    let mut escaped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (key, rest) = part.split_at(part.find("</Key>").unwrap_or(0));
        escaped.extend(["<Key>", &escape(key), rest]);
    }
    escaped
}

/// Escapes one key, which is given as the text of an XML element.
fn escape(key: &str) -> String {
    let mut parts = key.split("&#");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let reference = part.split_once(';').and_then(|(number, rest)| {
            Some((character(number).filter(char::is_ascii_control)?, rest))
        });
        match reference {
            Some((control, rest)) => text.extend([control.encode_utf8(&mut [0; 4]), rest]),
            None => text.extend(["&#", part]),
        }
    }

    let segment = |segment: &str| match segment {
        "" => "%2F".to_owned(),
        "." | ".." => segment.replace('.', "%2E"),
        _ => (segment.chars())
            .map(|c| if c.is_ascii_control() { format!("%{:02X}", c as u8) } else { c.into() })
            .collect(),
    };
    text.split('/').map(segment).collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_page_without_a_token_continues_after_its_last_key() {
        let page = |rest| format!("<ListBucketResult><Key>a</Key>{rest}</ListBucketResult>");
        let truncated = adapt_page(&page("<Key>&amp;&#x41;/</Key><IsTruncated>true</IsTruncated>"));
        let token = last_element(&truncated, "NextContinuationToken").unwrap();
        assert_eq!(Marker::key_in(token), Some("%26%41%2F"));
        for rest in [
            "<IsTruncated>false</IsTruncated>",
            "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>",
        ] {
            assert_eq!(adapt_page(&page(rest)), page(rest));
        }
    }

    #[test]
    fn only_keys_that_are_not_paths_change() {
        for (key, escaped) in [
            ("it&#39;s/timeline-1/log/1", "it&#39;s/timeline-1/log/1"),
            ("p/a//b", "p/a/%2F/b"),
            ("p/../folder/", "p/%2E%2E/folder/%2F"),
            ("p/a&#xA;b&#1;\t", "p/a%0Ab%01%09"),
        ] {
            let page = |key| format!("<C><Key>{key}</Key><Size>1</Size></C><C><Key>x</Key></C>");
            assert_eq!(escape_foreign_keys(&page(key)), page(escaped));
        }
    }
}
