//! Paths and queries, parsed as by Go's net/http. Paths with `//` or `..`, and directories without
//! their trailing slash, are redirected.

use http::header::{CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION};
use http::{Method, Response, Uri};
pub use norn_go::urls::percent_decode;

use crate::connections::reply::{Body, PLAIN, page};

/// The path of a request, with the old prefix `/v3beta/` replaced.
pub(crate) fn without_v3beta(path: &str) -> String {
    match path.strip_prefix("/v3beta/") {
        Some(rest) => format!("/v3/{rest}"),
        None => path.to_owned(),
    }
}

/// The error response for a path with invalid escapes. `None` if the path is valid.
pub fn reject_invalid(uri: &Uri) -> Option<Response<Body>> {
    if percent_decode(uri.path()).is_some() {
        return None;
    }

    let mut response = page(400, PLAIN, "400 Bad Request");
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Some(response)
}

/// The redirect for a path that is not canonical, if one is needed. `subtree` is a served directory
/// with its trailing slash.
pub fn redirect_to_canonical(
    method: &Method,
    uri: &Uri,
    subtree: Option<&str>,
) -> Option<Response<Body>> {
    let path = without_v3beta(uri.path());
    let clean = clean_path(&path);
    let to = match subtree {
        Some(subtree) if subtree.strip_suffix('/') == Some(&clean) => subtree.to_owned(),
        _ if clean != path => escape_path(&clean),
        _ => return None,
    };

    let to = match uri.query() {
        Some(query) if !query.is_empty() => format!("{to}?{query}"),
        _ => to,
    };

    let is_get = *method == Method::GET;
    let link = format!("<a href=\"{}\">Temporary Redirect</a>.\n\n", html_escaped(&to));
    let mut response =
        page(307, "text/html; charset=utf-8", if is_get { link } else { String::new() });
    if !is_get && *method != Method::HEAD {
        response.headers_mut().remove(CONTENT_TYPE);
    }

    if let Ok(to) = HeaderValue::from_str(&to) {
        response.headers_mut().insert(LOCATION, to);
    }
    Some(response)
}

/// Removes empty segments, `.` and `..` from a path.
fn clean_path(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            segment => segments.push(segment),
        }
    }

    let end = if path.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    format!("/{}{end}", segments.join("/"))
}

/// Escapes a path like Go's net/url. Escapes in the path are escaped again, because Go treats the
/// cleaned path as plain text.
fn escape_path(path: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@".contains(&byte);
    let mut out = String::with_capacity(path.len());
    for byte in path.bytes() {
        if is_plain(byte) {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
    out
}

fn html_escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&#34;")
        .replace('\'', "&#39;")
}

/// All values of a name in a query.
pub(crate) fn query_values(query: &str, name: &str) -> Vec<String> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    // Go drops pairs that it cannot decode, and pairs with a semicolon.
    let pairs = pairs.filter(|(key, value)| !key.contains(';') && !value.contains(';'));
    let decode = |text: &str| percent_decode(&text.replace('+', " "));
    pairs
        .filter_map(|(key, value)| Some((decode(key)?, decode(value)?)))
        .filter(|(key, _)| key == name)
        .map(|(_, value)| value)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned_as_go_does() {
        let cases = [
            ("/", "/"),
            ("//v3//kv/./range", "/v3/kv/range"),
            ("/v3/../health", "/health"),
            ("/../..", "/"),
            ("/v3/kv/..", "/v3"),
            ("/v3/kv/../", "/v3/"),
            ("/a/.", "/a"),
        ];
        for (path, clean) in cases {
            assert_eq!(clean_path(path), clean, "{path}");
        }
        assert_eq!(percent_decode("/r%61nge%2f"), Some("/range/".to_owned()));
        for malformed in ["/%6", "/%zz", "/%+1"] {
            assert_eq!(percent_decode(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn malformed_query_parameters_are_dropped() {
        let query = "a=1&b=%32+x&a=3;&a=%z&a&ab=4";
        assert_eq!(query_values(query, "a"), ["1", ""]);
        assert_eq!(query_values(query, "b"), ["2 x"]);
    }
}
