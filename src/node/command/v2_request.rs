//! v2 store requests, which etcd 3.5 and older write to the log: a bare `etcdserverpb.Request`, not
//! wrapped in an `InternalRaftRequest`.
//!
//! 3.5 members publish their name and URLs this way at every start, and the leader publishes the
//! cluster version. Older health checks leave reads, and keys with a TTL leave `SYNC`s. All of
//! these are applied or can be ignored. The exception is v2 keys, which no server since 3.6 can
//! store.

use bytes::{Buf, Bytes};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use serde::Deserialize;

/// A v2 store request, classified by its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum V2Request {
    /// A member publishes its name and client URLs.
    Attributes {
        member: u64,
        attributes: Attributes,
    },
    ClusterVersion(String),
    /// A read, or the removal of something that is not stored here anyway.
    NoOp,
    /// A write of a key that only the v2 store could keep.
    Key(String),
    /// A request of the right form, but with content that no etcd writes.
    Malformed(String),
}

/// Attributes that a member publishes about itself, as the v2 store has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Attributes {
    #[serde(default)]
    pub(crate) name: String,
    #[serde(rename = "clientURLs", default)]
    pub(crate) client_urls: Option<Vec<String>>,
}

/// First byte of every v2 request: field 1, a varint. No v3 request begins with it.
const ID_KEY: u8 = 0x08;

impl V2Request {
    /// Parses a v2 store request. `None` if the entry is a v3 request.
    pub(crate) fn read(data: &Bytes) -> Option<V2Request> {
        if data.first() != Some(&ID_KEY) {
            return None;
        }

        let [method, path, value] = text_fields(data.clone()).ok()?;
        let is_method = !method.is_empty() && method.bytes().all(|byte| byte.is_ascii_uppercase());
        is_method.then(|| V2Request::classify(&method, path, &value))
    }

    fn classify(method: &str, path: String, value: &str) -> V2Request {
        if !matches!(method, "PUT" | "POST") {
            return V2Request::NoOp;
        }
        if path == "/0/version" {
            return V2Request::ClusterVersion(value.to_owned());
        }

        let member = path
            .strip_prefix("/0/members/")
            .and_then(|rest| u64::from_str_radix(rest.strip_suffix("/attributes")?, 16).ok());
        let Some(member) = member else { return V2Request::Key(path) };

        match serde_json::from_str(value) {
            Ok(attributes) => V2Request::Attributes { member, attributes },
            Err(error) => V2Request::Malformed(format!("{path}: {error}")),
        }
    }
}

/// Method, path and value of a request: fields 2 to 4.
fn text_fields(mut data: Bytes) -> Result<[String; 3], DecodeError> {
    let mut texts = [const { String::new() }; 3];
    while data.has_remaining() {
        let (field, wire) = decode_key(&mut data)?;
        match (field, wire) {
            (2..=4, WireType::LengthDelimited) => {
                let len = usize::try_from(decode_varint(&mut data)?).unwrap_or(usize::MAX);
                // A length past the end means that this is not a v2 request. The v3 decoder will
                // report it.
                let text = data.get(..len).and_then(|text| std::str::from_utf8(text).ok());
                texts[field as usize - 2] = text.unwrap_or_default().to_owned();
                data.advance(len.min(data.remaining()));
            }
            _ => skip_field(wire, field, &mut data, DecodeContext::default())?,
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use norn_proto::etcdserverpb as pb;

    use super::*;
    use crate::command::{Command, CommandHeader};

    /// A request as etcd 3.5 encodes it: every field is there, even if it is zero.
    fn request(method: &str, path: &str, value: &str) -> Bytes {
        let mut out = vec![0x08, 0x87, 0x80, 0x01];
        for (key, text) in [(0x12, method), (0x1a, path), (0x22, value)] {
            out.extend([key, u8::try_from(text.len()).unwrap()]);
            out.extend(text.as_bytes());
        }

        out.extend([0x28, 0, 0x32, 0, 0x38, 0, 0x48, 0, 0x50, 0, 0x58, 0, 0x60, 0, 0x68, 0]);
        out.extend([0x70, 0, 0x78, 0, 0x80, 1, 0]);
        out.into()
    }

    #[test]
    fn v2_requests_are_classified() {
        let read = |method, path, value| V2Request::read(&request(method, path, value)).unwrap();
        let value = r#"{"name":"n1","clientURLs":["http://a:1"]}"#;
        let attributes =
            Attributes { name: "n1".into(), client_urls: Some(vec!["http://a:1".into()]) };

        assert_eq!(
            read("PUT", "/0/members/8e9e05c52164694d/attributes", value),
            V2Request::Attributes { member: 0x8e9e_05c5_2164_694d, attributes }
        );
        assert_eq!(read("PUT", "/0/version", "3.5.0"), V2Request::ClusterVersion("3.5.0".into()));
        for method in ["SYNC", "QGET", "GET", "DELETE"] {
            assert_eq!(read(method, "", ""), V2Request::NoOp, "{method}");
        }

        assert_eq!(read("PUT", "/1/a", "b"), V2Request::Key("/1/a".into()));
        assert_eq!(read("POST", "/1/queue", "b"), V2Request::Key("/1/queue".into()));
        let bad = read("PUT", "/0/members/1/attributes", "{");
        assert!(matches!(bad, V2Request::Malformed(_)), "{bad:?}");
    }

    #[test]
    fn v3_requests_are_not_parsed_as_v2() {
        let put =
            pb::PutRequest { key: "PUT".into(), value: "/0/version".into(), ..Default::default() };

        for id in [0, 8, u64::MAX] {
            let header = CommandHeader { id, ..Default::default() };
            let commands = [
                Command::Put(put.clone()),
                Command::DowngradeVersionTest,
                Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 8 }),
            ];
            for command in commands {
                assert_eq!(V2Request::read(&command.encode(&header)), None);
            }
        }
    }
}
