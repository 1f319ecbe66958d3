//! Integration tests: the server as its users see it, in real processes on loopback.

mod addresses;
mod audit_log;
mod auth;
mod authorization_matrix;
mod auto_membership;
mod availability;
mod bench;
mod bench_availability;
mod calls;
mod certificates;
mod client_guarantees;
mod client_libraries;
mod client_scenario;
mod client_slow_links;
mod client_tokens;
mod client_unread_streams;
mod clients;
mod cold_reads;
mod config;
mod corruption;
mod ctl_failover;
mod ctl_interactive;
mod damage;
mod data_dir;
mod deprecated_api;
mod deprecated_flags;
mod descriptors;
mod diagnose;
mod discovery;
mod disk_crashes;
mod disk_faults;
mod downgrade;
mod du;
mod etcd_data_compat;
mod etcd_errors;
mod failover;
mod faulty_network;
mod file_systems;
mod first_steps;
mod flag_extremes;
mod flag_placement;
mod flags;
mod flight;
mod forwarding;
mod gateway;
mod gateway_budget;
mod go_behaviour;
mod gray_failures;
mod grpc_requests;
mod guarantees;
mod headers;
mod help_examples;
mod http;
mod http2_limits;
mod http_stalls;
mod identity;
mod initial_auth;
mod invalid_input;
mod ipv6;
mod keepalive;
mod kv;
mod leaderless;
mod learner_reads;
mod lease;
mod lease_fairness;
mod limits;
mod load;
mod log_lines;
mod logins;
mod long_commands;
mod ls;
mod malformed_messages;
mod manual;
mod member;
mod member_certificates;
mod member_exits;
mod member_replace;
mod memory_budget;
mod metrics;
mod migration;
mod mixed;
mod new_addresses;
mod offline;
mod offline_safety;
mod old_directories;
mod operator_errors;
mod pages;
mod panics;
mod peer_relay;
mod peer_tls_files;
mod peers;
mod playground;
mod production_clients;
mod programs;
mod proxy_auth;
mod proxy_failover;
mod proxy_isolation;
mod proxy_limits;
mod proxy_moves;
mod recipes;
mod remedies;
mod restart;
mod rollback;
mod rotation;
mod salvage;
mod scrub;
mod setting_sources;
mod skips;
mod space_reuse;
mod takeover;
mod tcp_keepalive;
mod temporary_files;
mod threads;
mod tls;
mod top;
mod tracing;
mod unix;
mod wal_safety;
mod watch;
mod websocket;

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
