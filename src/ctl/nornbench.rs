//! `nornbench`: a load generator for any etcd-compatible endpoint.

use norn_load::program::run_command;

fn main() {
    norn_command::program::run("nornbench", "nornbench", |_, args| run_command(args));
}
