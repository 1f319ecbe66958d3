//! Generates Rust from `descriptors.bin`, the compiled form of the `.proto` files. That file is
//! committed so that a build needs no protobuf compiler; `tests/descriptors.rs` keeps it current.

use prost::Message as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=descriptors.bin");
    let descriptors = prost_types::FileDescriptorSet::decode(&*std::fs::read("descriptors.bin")?)?;
    #[cfg(feature = "grpc")]
    tonic_prost_build::configure().bytes(".").build_transport(false).compile_fds(descriptors)?;
    #[cfg(not(feature = "grpc"))]
    prost_build::Config::new().bytes(["."]).compile_fds(descriptors)?;
    Ok(())
}
