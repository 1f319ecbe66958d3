//! `descriptors.bin` is the compiled form of the `.proto` files.

use prost::Message as _;

const FILES: [&str; 10] = [
    "auth.proto",
    "etcdserver.proto",
    "kv.proto",
    "lease.proto",
    "membership.proto",
    "norn.proto",
    "raft_internal.proto",
    "rpc.proto",
    "v3election.proto",
    "v3lock.proto",
];

#[test]
fn descriptors_match_the_proto_files() {
    let mut descriptors = protox::compile(FILES, ["etcd"]).unwrap();
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    let compiled = descriptors.encode_to_vec();
    if std::env::var_os("NORN_WRITE_DESCRIPTORS").is_some() {
        std::fs::write("descriptors.bin", &compiled).unwrap();
    }
    assert!(
        std::fs::read("descriptors.bin").unwrap() == compiled,
        "proto/descriptors.bin is stale: NORN_WRITE_DESCRIPTORS=1 cargo test -p norn-proto"
    );
}
