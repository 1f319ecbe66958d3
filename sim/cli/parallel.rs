//! Runs the jobs of a command on several threads.

use std::sync::Mutex;

/// Hands the items to `jobs` threads in their order. No item begins after `work` has failed or
/// returned false. Returns the first error.
pub(super) fn for_each<T>(
    jobs: usize,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> Result<bool, String> + Sync,
) -> Result<(), String> {
    let items = Mutex::new(Some(items));
    let items = || items.lock().expect("no panic while it is locked");
    let next = || items().as_mut()?.next();
    let job = || {
        while let Some(item) = next() {
            let result = work(item);
            items().take_if(|_| result != Ok(true));
            result?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let jobs: Vec<_> = (0..jobs).map(|_| scope.spawn(job)).collect();
        jobs.into_iter().try_for_each(|job| job.join().expect("no job panics"))
    })
}
