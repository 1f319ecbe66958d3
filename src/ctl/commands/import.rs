//! `import`: creates the keys that `get --write-out=json` has printed. With a `get` at an earlier
//! revision, it brings back deleted keys. It never overwrites a key, so it can be repeated.

use std::io::Read as _;

use base64::Engine as _;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use norn_client::method::{self, Idempotency};
use norn_client::{Client, EtcdError};
use norn_command::exit::{CommandResult, bad_args, failed};
use norn_go as go;
use norn_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use serde::Deserialize;
use serde_json::Value;

use crate::connect::CallFailure;
use crate::context::Context;
use crate::encoding::base64_engine;

/// Each key has its own transaction, which no limit on operations rejects. This many are in flight,
/// so that they share an fsync and still leave the cluster to its other clients.
const CONCURRENT_WRITES_MAX: usize = 32;
/// Parts of the errors for `--max-request-bytes` and for gRPC's message size.
const TOO_LARGE: [&str; 2] = ["request is too large", "larger than max"];

#[derive(Debug, thiserror::Error)]
enum InputError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("{0}: expected the output of `get --write-out=json`")]
    Syntax(#[from] serde_json::Error),
    #[error("it has no \"kvs\": expected the output of a `get --write-out=json` that found keys")]
    NoKeys,
    #[error(
        "all values are empty, as after `get --keys-only`. Add --empty-values if that is right"
    )]
    NoValues,
    #[error("entry {index} of \"kvs\" has no valid \"{field}\"")]
    Field { index: usize, field: &'static str },
    #[error("it lacks some keys of its range: repeat the `get` without --limit")]
    Truncated,
}

enum Outcome {
    Created,
    Exists,
    LeaseExpired,
    TooLarge,
}

pub(super) async fn import(context: &Context) -> CommandResult {
    let [path] = &context.line.args[..] else {
        return bad_args("import needs one argument: a file from `get --write-out=json`, or -");
    };
    let puts = read(path).or_else(|error| bad_args(format!("{path}: {error}")))?;
    // A second import could not correct them, because it leaves existing keys alone.
    if puts.iter().all(|put| put.value.is_empty()) && !context.line.bool("empty-values") {
        return bad_args(format!("{path}: {}", InputError::NoValues));
    }

    let client = context.client().await?;
    let detaches = context.line.bool("detach-expired-leases");
    let write = async |put: &pb::PutRequest| {
        let outcome = match create(&client, put.clone()).await {
            Ok(Outcome::LeaseExpired) if detaches => {
                create(&client, pb::PutRequest { lease: 0, ..put.clone() }).await
            }
            other => other,
        };
        (go::quote(&put.key), outcome)
    };

    let mut writes = stream::iter(&puts).map(write).buffered(CONCURRENT_WRITES_MAX);
    let mut created = 0;
    let mut existing = 0;
    while let Some((key, outcome)) = writes.next().await {
        match outcome {
            Ok(Outcome::Created) => created += 1,
            Ok(Outcome::Exists) => existing += 1,
            Ok(Outcome::LeaseExpired) => {
                println!("Skipped {key}: its lease has expired (see --detach-expired-leases)");
            }
            Ok(Outcome::TooLarge) => println!("Skipped {key}: it exceeds --max-request-bytes"),
            Err(failure) => {
                let cause = failure.with_cause();
                return failed(format!(
                    "cannot create {key}: {cause}. The command can be repeated"
                ));
            }
        }
    }

    println!("Keys created: {created}. Left alone, because they exist: {existing}.");
    match puts.len() - created - existing {
        0 => Ok(()),
        skipped => failed(format!("keys skipped: {skipped}")),
    }
}

fn read(path: &str) -> Result<Vec<pb::PutRequest>, InputError> {
    if path != "-" {
        return parse(&std::fs::read(path)?);
    }
    let mut text = Vec::new();
    norn_command::stdin::Text::default().read_to_end(&mut text)?;
    parse(&text)
}

fn parse(file: &[u8]) -> Result<Vec<pb::PutRequest>, InputError> {
    let response: SavedResponse = serde_json::from_str(&norn_go::text::decode_lossy(file))?;
    if response.more {
        return Err(InputError::Truncated);
    }

    let entries = response.kvs.ok_or(InputError::NoKeys)?;
    let put = |(index, Entry(put)): (usize, Entry)| {
        put.map_err(|field| InputError::Field { index, field })
    };
    entries.into_iter().enumerate().map(put).collect()
}

/// The output of `get --write-out=json`.
#[derive(Default, Deserialize)]
#[serde(default, expecting = "an object")]
struct SavedResponse {
    kvs: Option<Vec<Entry>>,
    more: bool,
}

/// An entry of `kvs` as a put, or the name of its invalid field. Each entry is decoded as soon as
/// it is parsed, so that the base64 of all values is not in memory a second time.
#[derive(Deserialize)]
#[serde(from = "Value")]
struct Entry(Result<pb::PutRequest, FieldName>);

type FieldName = &'static str;

impl From<Value> for Entry {
    fn from(kv: Value) -> Entry {
        Entry(decode_put(&kv))
    }
}

fn decode_put(kv: &Value) -> Result<pb::PutRequest, FieldName> {
    let bytes = |value: &Value| base64_engine().decode(value.as_str()?).ok().map(Bytes::from);
    // The JSON gateway writes a 64-bit number as a string.
    let integer = |value: &Value| value.as_i64().or_else(|| value.as_str()?.parse().ok());

    let key = bytes(&kv["key"]).filter(|key| !key.is_empty()).ok_or("key")?;
    let value = kv.get("value").map_or(Some(Bytes::new()), bytes).ok_or("value")?;
    let lease = kv.get("lease").map_or(Some(0), integer).ok_or("lease")?;
    Ok(pb::PutRequest { key, value, lease, ..Default::default() })
}

async fn create(client: &Client, put: pb::PutRequest) -> Result<Outcome, CallFailure> {
    let is_absent = pb::Compare {
        key: put.key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Default::default()
    };
    let put = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
    let request = pb::TxnRequest { compare: vec![is_absent], success: vec![put], failure: vec![] };

    match client.call(&method::TXN.with_idempotency(Idempotency::Idempotent), &request).await {
        Ok(response) if response.succeeded => Ok(Outcome::Created),
        Ok(_) => Ok(Outcome::Exists),
        Err(error) => {
            let failure = CallFailure::from(error);
            match failure.0.etcd_error() {
                Some(EtcdError::LeaseNotFound) => Ok(Outcome::LeaseExpired),
                _ if TOO_LARGE.iter().any(|phrase| failure.0.message.contains(phrase)) => {
                    Ok(Outcome::TooLarge)
                }
                _ => Err(failure),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_that_powershell_redirected_is_accepted() {
        let text = "\u{feff}{\"kvs\":[{\"key\":\"YQ==\"}]}\r\n\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();

        for file in [text.as_bytes(), &utf16] {
            assert_eq!(parse(file).unwrap()[0].key, "a");
        }
    }

    #[test]
    fn response_of_the_gateway_is_accepted() {
        let puts = parse(br#"{"kvs":[{"key":"YQ==","lease":"7587883611384958469"}]}"#).unwrap();

        assert_eq!(puts[0].lease, 7_587_883_611_384_958_469);
    }

    #[test]
    fn only_a_complete_response_is_accepted() {
        let puts = parse(br#"{"kvs":[{"key":"YQ==","lease":7587883611384958469}]}"#).unwrap();
        assert_eq!((&puts[0].key[..], puts[0].lease), (&b"a"[..], 7_587_883_611_384_958_469));
        for (text, problem) in [
            ("", "expected the output of"),
            ("[]", "no \"kvs\""),
            (r#"{"header":{},"prev_kvs":[{"key":"YQ=="}]}"#, "no \"kvs\""),
            (r#"{"kvs":[{"key":"YQ=="}],"more":true}"#, "without --limit"),
            (r#"{"kvs":[{"value":"YQ=="}]}"#, "entry 0 of \"kvs\" has no valid \"key\""),
            (r#"{"kvs":[{"key":"YQ==","value":"?"}]}"#, "no valid \"value\""),
        ] {
            let error = parse(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
