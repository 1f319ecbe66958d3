//! The driver of the differential programs, which run the same cases on etcd and on nornd.

use std::iter::Sum;
use std::path::PathBuf;
use std::sync::Mutex;

/// The programs of the two servers.
#[derive(Debug, clap::Args)]
pub struct Servers {
    #[arg(long)]
    pub etcd: PathBuf,
    #[arg(long)]
    pub norn: PathBuf,
}

/// How many results were compared, and how many of them differ.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub compared: usize,
    pub differing: usize,
}

impl Sum for Counts {
    fn sum<I: Iterator<Item = Counts>>(all: I) -> Counts {
        all.fold(Counts::default(), |sum, one| Counts {
            compared: sum.compared + one.compared,
            differing: sum.differing + one.differing,
        })
    }
}

/// Compares all cases on `jobs` threads. With more than one, `compare` should print the report of a
/// case in one call, so that reports do not interleave.
pub fn compare_all<C>(
    cases: impl Iterator<Item = C> + Send,
    jobs: usize,
    compare: impl Fn(C) -> Counts + Sync,
) -> Counts {
    let cases = Mutex::new(cases);
    let next = || cases.lock().expect("no holder of the cases panics").next();
    let work = || std::iter::from_fn(next).map(&compare).sum::<Counts>();

    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().expect("no comparison panics")).sum()
    })
}
