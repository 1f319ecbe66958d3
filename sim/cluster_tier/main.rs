//! The cluster tier's binary. It runs one seed per process, so that runs cannot affect each other.
//! `norn-sim --tier cluster` builds and runs it.

/// A run makes millions of small allocations.
#[cfg(madsim)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    norn_sim::cli::cluster_program::main()
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eprintln!(
        "built without --cfg madsim, so there is nothing here to run: use `cargo sim run --tier cluster`"
    );
    std::process::ExitCode::from(6)
}
