//! The bodies of the fuzz targets, without any fuzzer.
//!
//! Each body takes arbitrary bytes and panics if an invariant is violated. libFuzzer runs them from
//! `fuzz/targets`, and this crate's tests run them over the corpus.
//! Structured bodies decode their operations from the bytes with `FuzzInput`, so a corpus is plain
//! files and no input is wasted.

// A build of some targets uses only a part of the shared helpers.
#![cfg_attr(not(feature = "all"), allow(dead_code))]

#[cfg(feature = "backup_object")]
pub mod backup_object;
#[cfg(feature = "bbolt")]
pub mod bbolt;
pub mod canary;
mod choices;
#[cfg(feature = "config")]
pub mod config;
#[cfg(any(feature = "revision_log", feature = "wal_replay"))]
mod damage;
#[cfg(feature = "snapshot_file")]
mod database;
#[cfg(feature = "flags")]
pub mod flags;
#[cfg(feature = "gateway_json")]
pub mod gateway_json;
#[cfg(feature = "grpc_convert")]
pub mod grpc_convert;
#[cfg(feature = "http2")]
pub mod http2;
mod memory;
#[cfg(feature = "mvcc_ops")]
pub mod mvcc_ops;
#[cfg(feature = "peer_stream")]
pub mod peer_stream;
#[cfg(feature = "raft_cluster")]
pub mod raft_cluster;
#[cfg(feature = "raft_log")]
pub mod raft_log;
#[cfg(feature = "revision_log")]
pub mod revision_log;
#[cfg(any(feature = "revision_log", feature = "wal_replay"))]
mod seeded;
#[cfg(feature = "service_frames")]
pub mod service_frames;
#[cfg(feature = "snapshot_file")]
pub mod snapshot_file;
#[cfg(any(feature = "revision_log", feature = "snapshot_file"))]
mod support;
#[cfg(feature = "wal_frame")]
pub mod wal_frame;
#[cfg(any(
    feature = "revision_log",
    feature = "snapshot_file",
    feature = "wal_frame",
    feature = "wal_replay"
))]
mod wal_reference;
#[cfg(feature = "wal_replay")]
pub mod wal_replay;
#[cfg(feature = "grpc_convert")]
#[path = "../../src/node/tests/it/world.rs"]
#[allow(dead_code, unreachable_pub)]
mod world;
#[cfg(feature = "x509")]
pub mod x509;

/// A fuzz target: its body, and how it is tested.
pub struct FuzzTarget {
    pub name: &'static str,
    pub body: fn(&[u8]),
    /// The mutant that this target must detect from an empty corpus. `None` if it has none. The
    /// canary has none, because it fails by itself.
    mutant: Option<&'static str>,
}

/// Every target of this build, the canary first.
pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget { name: "canary", body: canary::body, mutant: None },
    #[cfg(feature = "wal_frame")]
    FuzzTarget { name: "wal_frame", body: wal_frame::body, mutant: Some("WalChecksumUnread") },
    #[cfg(feature = "wal_replay")]
    FuzzTarget { name: "wal_replay", body: wal_replay::body, mutant: Some("WalTailUnrepaired") },
    #[cfg(feature = "raft_log")]
    FuzzTarget { name: "raft_log", body: raft_log::body, mutant: Some("LogStableWithoutTerm") },
    #[cfg(feature = "raft_cluster")]
    FuzzTarget { name: "raft_cluster", body: raft_cluster::body, mutant: Some("VoteTwice") },
    #[cfg(feature = "revision_log")]
    FuzzTarget {
        name: "revision_log",
        body: revision_log::body,
        mutant: Some("RevlogChainUnread"),
    },
    #[cfg(feature = "bbolt")]
    FuzzTarget { name: "bbolt", body: bbolt::body, mutant: Some("BoltElementUnchecked") },
    #[cfg(feature = "snapshot_file")]
    FuzzTarget {
        name: "snapshot_file",
        body: snapshot_file::body,
        mutant: Some("SnapChecksumUnread"),
    },
    #[cfg(feature = "mvcc_ops")]
    FuzzTarget { name: "mvcc_ops", body: mvcc_ops::body, mutant: Some("TombstoneDropped") },
    #[cfg(feature = "peer_stream")]
    FuzzTarget { name: "peer_stream", body: peer_stream::body, mutant: Some("AppendPositionKept") },
    #[cfg(feature = "grpc_convert")]
    FuzzTarget {
        name: "grpc_convert",
        body: grpc_convert::body,
        mutant: Some("RequestLengthUnchecked"),
    },
    #[cfg(feature = "http2")]
    FuzzTarget { name: "http2", body: http2::body, mutant: Some("PaddingKept") },
    #[cfg(feature = "flags")]
    FuzzTarget { name: "flags", body: flags::body, mutant: Some("DurationWithoutUnit") },
    #[cfg(feature = "gateway_json")]
    FuzzTarget { name: "gateway_json", body: gateway_json::body, mutant: Some("JsonEscapeUnread") },
    #[cfg(feature = "config")]
    FuzzTarget { name: "config", body: config::body, mutant: Some("FileDurationInMillis") },
    #[cfg(feature = "x509")]
    FuzzTarget { name: "x509", body: x509::body, mutant: Some("PathLengthOffByOne") },
    #[cfg(feature = "backup_object")]
    FuzzTarget { name: "backup_object", body: backup_object::body, mutant: None },
    #[cfg(feature = "service_frames")]
    FuzzTarget { name: "service_frames", body: service_frames::body, mutant: None },
];

/// Enables the mutant named by `NORN_PLANTED`. Each fuzz target calls this once.
///
/// If `NORN_FUZZ_LIST` is set, prints each target with its mutant and exits instead.
///
/// # Panics
/// The mutant is unknown, or the build has no mutants.
pub fn init() {
    if std::env::var_os("NORN_FUZZ_LIST").is_some() {
        for target in TARGETS {
            let Some(mutant) = target.mutant else { continue };
            println!("{} {mutant}", target.name);
        }
        std::process::exit(0);
    }

    norn_planted::enable_from_env("NORN_PLANTED");
}
