//! The dimensions of the matrix, and the cases that a run selects from them.

use std::time::Duration;

use norn_faults::relay;

/// The values of a dimension, with their names in flags and in the table.
type Names<T> = &'static [(&'static str, T)];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Workload {
    Bulk,
    Lists,
    /// Many watchers on one stream.
    Watchers,
    /// Many watch streams on one connection.
    Streams,
    Bursts,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Library {
    Go,
    Grpcio,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Link {
    Loopback,
    HighLatency,
    LowBandwidth,
}

impl Link {
    pub(crate) fn shape(self) -> relay::Link {
        let (delay, bytes_per_second) = match self {
            Link::Loopback => (Duration::ZERO, None),
            Link::LowBandwidth => (Duration::ZERO, Some(1_500_000)),
            Link::HighLatency => (Duration::from_millis(40), None),
        };
        relay::Link { delay, bytes_per_second }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Budget {
    Default,
    /// The default in a container of 256 MB.
    Small,
}

pub(crate) const SMALL_BUDGET: &str = "64MiB";

const WORKLOADS: Names<Workload> = &[
    ("bulk", Workload::Bulk),
    ("lists", Workload::Lists),
    ("watchers", Workload::Watchers),
    ("streams", Workload::Streams),
    ("bursts", Workload::Bursts),
];
const LIBRARIES: Names<Library> = &[("go", Library::Go), ("grpcio", Library::Grpcio)];
const LINKS: Names<Link> =
    &[("loopback", Link::Loopback), ("80ms", Link::HighLatency), ("1.5MBps", Link::LowBandwidth)];
const BUDGETS: Names<Budget> = &[("default", Budget::Default), (SMALL_BUDGET, Budget::Small)];
const SWITCH: Names<bool> = &[("off", false), ("on", true)];
const IS_DIAGONAL: Names<bool> = &[("all", false), ("diagonal", true)];

impl Workload {
    pub(crate) fn has_watchers(self) -> bool {
        matches!(self, Workload::Watchers | Workload::Streams)
    }

    /// What its throughput counts.
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Workload::Bulk | Workload::Bursts => "puts",
            Workload::Lists => "lists",
            Workload::Watchers | Workload::Streams => "events",
        }
    }
}

/// One cell of the matrix.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Case {
    pub workload: Workload,
    pub link: Link,
    pub library: Library,
    pub budget: Budget,
    pub has_compaction: bool,
    pub has_quiet_client: bool,
}

impl Case {
    pub(crate) const COLUMNS: [&str; 6] =
        ["workload", "link", "library", "budget", "compaction", "quiet client"];

    /// Its values in the order of [`COLUMNS`](Self::COLUMNS).
    pub(crate) fn names(&self) -> [&'static str; 6] {
        fn name<T: PartialEq>(names: Names<T>, value: &T) -> &'static str {
            names.iter().find(|named| named.1 == *value).expect("every value has a name").0
        }
        [
            name(WORKLOADS, &self.workload),
            name(LINKS, &self.link),
            name(LIBRARIES, &self.library),
            name(BUDGETS, &self.budget),
            name(SWITCH, &self.has_compaction),
            name(SWITCH, &self.has_quiet_client),
        ]
    }
}

#[derive(Debug, thiserror::Error)]
#[error("--{flag}: {value:?} is not one of {}", known.join(", "))]
pub(crate) struct UnknownValue {
    flag: &'static str,
    value: String,
    known: Vec<&'static str>,
}

/// The selected values of each dimension. No list is empty.
pub(crate) struct Selection {
    is_diagonal: bool,
    workloads: Vec<Workload>,
    links: Vec<Link>,
    libraries: Vec<Library>,
    budgets: Vec<Budget>,
    compaction: Vec<bool>,
    quiet_client: Vec<bool>,
}

impl Selection {
    /// `values` returns the elements of a list flag. An empty list selects the whole dimension.
    pub(crate) fn parse(
        matrix: &str,
        values: impl Fn(&str) -> Vec<String>,
    ) -> Result<Selection, UnknownValue> {
        Ok(Selection {
            is_diagonal: find("matrix", IS_DIAGONAL, matrix)?,
            workloads: select("workloads", WORKLOADS, &values)?,
            links: select("links", LINKS, &values)?,
            libraries: select("libraries", LIBRARIES, &values)?,
            budgets: select("budgets", BUDGETS, &values)?,
            compaction: select("compaction", SWITCH, &values)?,
            quiet_client: select("quiet-client", SWITCH, &values)?,
        })
    }

    /// Every combination, or in a diagonal each workload once on each link.
    pub(crate) fn cases(&self) -> Vec<Case> {
        let mut cases = Vec::new();
        let mut pairs = 0;
        for &workload in &self.workloads {
            for &link in &self.links {
                // These sequences differ, and none has the same parity three times in a row. So on
                // three links, a workload of the diagonal meets both values of each dimension.
                for &library in self.take(&self.libraries, pairs) {
                    for &budget in self.take(&self.budgets, pairs / 2) {
                        for &has_compaction in self.take(&self.compaction, pairs.div_ceil(2)) {
                            let quiet = self.take(&self.quiet_client, pairs + pairs / 4);
                            cases.extend(quiet.iter().map(|&has_quiet_client| Case {
                                workload,
                                link,
                                library,
                                budget,
                                has_compaction,
                                has_quiet_client,
                            }));
                        }
                    }
                }
                pairs += 1;
            }
        }
        cases
    }

    /// All of `values`, or in a diagonal the one whose turn it is.
    fn take<'a, T>(&self, values: &'a [T], turn: usize) -> &'a [T] {
        if self.is_diagonal { std::slice::from_ref(&values[turn % values.len()]) } else { values }
    }
}

fn find<T: Copy>(flag: &'static str, names: Names<T>, value: &str) -> Result<T, UnknownValue> {
    let known = || names.iter().map(|named| named.0).collect();
    let found = names.iter().find(|named| named.0 == value).map(|named| named.1);
    found.ok_or_else(|| UnknownValue { flag, value: value.to_owned(), known: known() })
}

fn select<T: Copy>(
    flag: &'static str,
    names: Names<T>,
    values: impl Fn(&str) -> Vec<String>,
) -> Result<Vec<T>, UnknownValue> {
    match &values(flag)[..] {
        [] => Ok(names.iter().map(|named| named.1).collect()),
        values => values.iter().map(|value| find(flag, names, value)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn diagonal_gives_each_workload_every_value_of_each_dimension() {
        let cases = |matrix| Selection::parse(matrix, |_| Vec::new()).unwrap().cases();
        assert_eq!(cases("all").into_iter().collect::<BTreeSet<_>>().len(), 240);
        let diagonal = cases("diagonal");
        assert_eq!(diagonal.len(), 15);
        for of_workload in diagonal.chunks(3) {
            let values = |column: usize| of_workload.iter().map(move |case| case.names()[column]);
            let counts =
                [0, 1, 2, 3, 4, 5].map(|column| values(column).collect::<BTreeSet<_>>().len());
            assert_eq!(counts, [1, 3, 2, 2, 2, 2]);
        }
    }
}
