//! Formats a request for the log, with its keys but only the sizes of its values.

use std::fmt::Write as _;

use bytes::Bytes;
use norn_go::quote;
use norn_node::{Command, Method};

use crate::telemetry::summary::{command, key_range, txn_operation};

/// Maximum length of the output. A transaction can have thousands of operations.
const TEXT_MAX: usize = 1_000;

/// Describes a request. Returns an empty string for methods with nothing to show.
pub(crate) fn describe_request(method: Method, body: &Bytes) -> String {
    let mut text = command(method, body).map(describe_operation).unwrap_or_default();
    if let Some((end, _)) = text.char_indices().nth(TEXT_MAX) {
        text.truncate(end);
        text.push_str("...");
    }
    text
}

/// etcd's `request count`: 1 for a put, and for a transaction the length of the branch that ran.
pub(crate) fn count_operations(method: Method, body: &Bytes, succeeded: bool) -> i64 {
    match method {
        Method::Put => 1,
        Method::Txn => {
            let Some(Command::Txn(txn)) = command(method, body) else { return 0 };
            let branch = if succeeded { txn.success } else { txn.failure };
            branch.len() as i64
        }
        _ => 0,
    }
}

fn describe_operation(command: Command) -> String {
    let mut text = String::new();
    let mut field = |name: &str, value: String| {
        let space = if text.is_empty() { "" } else { " " };
        write!(text, "{space}{name}:{value}").expect("writing to a string");
    };

    if let Some((key, range_end)) = key_range(&command) {
        field("key", quote(key));
        if !range_end.is_empty() {
            field("range_end", quote(range_end));
        }
    }

    match command {
        Command::Range(range) => {
            for (name, value) in [("limit", range.limit), ("revision", range.revision)] {
                if value != 0 {
                    field(name, value.to_string());
                }
            }
        }
        Command::Put(put) => {
            field("value_size", put.value.len().to_string());
            if put.lease != 0 {
                field("lease", put.lease.to_string());
            }
        }
        Command::Txn(txn) => {
            for compare in &txn.compare {
                field("compare", format!("<key:{}>", quote(&compare.key)));
            }
            for (name, branch) in [("success", txn.success), ("failure", txn.failure)] {
                for (kind, operation) in branch.into_iter().filter_map(txn_operation) {
                    field(name, format!("<request_{kind}:<{}>>", describe_operation(operation)));
                }
            }
        }
        _ => {}
    }
    text
}

#[cfg(test)]
mod tests {
    use norn_proto::etcdserverpb::{self as pb, request_op::Request};
    use prost::Message as _;

    use super::*;

    #[test]
    fn keys_are_shown_and_values_are_not() {
        let put =
            pb::PutRequest { key: "a\n".into(), value: "secret".into(), ..Default::default() };
        let body = put.encode_to_vec().into();
        assert_eq!(describe_request(Method::Put, &body), r#"key:"a\n" value_size:6"#);
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare { key: "c".into(), ..Default::default() }],
            success: vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }],
            ..Default::default()
        };
        assert_eq!(
            describe_request(Method::Txn, &txn.encode_to_vec().into()),
            r#"compare:<key:"c"> success:<request_put:<key:"a\n" value_size:6>>"#
        );
        let long = pb::RangeRequest { key: vec![b'k'; 5_000].into(), ..Default::default() };
        assert!(describe_request(Method::Range, &long.encode_to_vec().into()).len() < 1_010);
        assert_eq!(describe_request(Method::Put, &Bytes::from_static(b"\xff")), "");
    }
}
