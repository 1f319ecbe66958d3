//! Microbenchmarks of the engine. A name after `--` selects some, such as `mvcc`.

mod codec;
mod mvcc;
mod node;
mod raft;
mod records;
mod wal;
mod watch;

criterion::criterion_main!(
    codec::benches,
    mvcc::benches,
    node::benches,
    raft::benches,
    wal::benches,
    watch::benches
);
