//! Integration tests: the server as its users see it, in real processes on loopback.

mod api;
mod backup_and_repair;
mod benchmarks;
mod clients;
mod cluster;
mod configuration;
mod connections;
mod documentation;
mod incidents;
mod migrating;
mod observability;
mod overload;
mod proxies;
mod security;
mod source_rules;
mod storage;
mod support;
mod tools;

use norn_tests::pb::ResponseHeader;
use tonic::{Code, Status};

/// Checks that a call was rejected with exactly this code and message.
#[track_caller]
fn assert_refused<T: std::fmt::Debug>(response: Result<T, Status>, code: Code, text: &str) {
    match response {
        Ok(response) => panic!("accepted: {response:?}, expected {code:?} {text:?}"),
        Err(status) => assert_eq!((status.code(), status.message()), (code, text)),
    }
}

/// The revision in a header.
#[track_caller]
fn revision(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().expect("a header").revision
}
