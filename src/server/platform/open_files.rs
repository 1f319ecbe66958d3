//! The file descriptor budget. A member that cannot open a file of its store has to stop, so
//! clients never get the last descriptors.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Bounds on the descriptors reserved for non-client use, nominally an eighth of the limit: at
/// least as many as etcd reserves, and at most what the largest clusters use.
const RESERVED_MIN: usize = 150;
const RESERVED_MAX: usize = 1_024;
/// Clients that are served even if the limit is lower.
const CLIENTS_MIN: usize = 16;

/// How many descriptors each part of the server may use at once. `members`, `metrics` and
/// `read_files` make up three quarters of the reserve. The rest is for log files, listeners and
/// outgoing peer connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FdBudget {
    pub clients: usize,
    /// Connections that other members open. Each member needs ten.
    pub members: usize,
    /// Connections to the addresses that serve only metrics.
    pub(crate) metrics: usize,
    /// Files of the store that are kept open for the next read.
    pub(crate) read_files: usize,
}

impl FdBudget {
    /// The budget for this process's current limit.
    pub fn current() -> FdBudget {
        let limit = getrlimit(Resource::Nofile).current;
        FdBudget::for_limit(
            limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX),
        )
    }

    fn for_limit(limit: usize) -> FdBudget {
        let reserved = (limit / 8).clamp(RESERVED_MIN, RESERVED_MAX);
        FdBudget::for_clients(limit.saturating_sub(reserved).max(CLIENTS_MIN))
    }

    /// The budget that goes with this many clients.
    pub(crate) fn for_clients(clients: usize) -> FdBudget {
        let reserved = (clients / 7).clamp(RESERVED_MIN, RESERVED_MAX);
        FdBudget {
            clients,
            members: reserved * 2 / 5,
            metrics: reserved / 10,
            read_files: reserved / 4,
        }
    }
}

/// Raises the soft limit of open files to the hard limit. Returns how many clients may be connected
/// at once.
pub fn raise_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let highest = super::os::open_files_max(limit.maximum);

    if limit.current.unwrap_or(u64::MAX) < highest.unwrap_or(u64::MAX) {
        // If the system refuses, the soft limit stays.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: highest, ..limit });
    }

    FdBudget::current().clients
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_always_reserved_for_the_store() {
        for limit in [0, 100, 200, 1_024, 4_096, 65_536, 1 << 20, usize::MAX] {
            let shares = FdBudget::for_limit(limit);
            let others = shares.members + shares.metrics + shares.read_files;
            let reserved = (limit / 8).clamp(RESERVED_MIN, RESERVED_MAX);
            assert!(others + reserved / 5 <= reserved, "{limit}: {shares:?}");
            assert!(shares.clients >= CLIENTS_MIN, "{limit}: {shares:?}");
        }
        // etcd keeps as many for itself where the limit is this low.
        assert_eq!(FdBudget::for_limit(1_024).clients, 874);
    }
}
