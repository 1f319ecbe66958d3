//! What a row of the wide benchmark is, and how rows are grouped.

use futures_util::future::LocalBoxFuture;

use super::meter::Cost;
use super::outcome::Outcome;
use super::trial::{Setup, Trial};

/// Rows that run on one cluster, in order. Each must also work without the others.
pub(crate) struct Group {
    pub name: String,
    pub setup: Setup,
    pub rows: Vec<Row>,
}

impl Group {
    /// Puts the group's name before that of each row.
    pub(crate) fn new(name: &str, setup: Setup, mut rows: Vec<Row>) -> Group {
        for row in &mut rows {
            row.name = format!("{name}: {}", row.name);
        }
        Group { name: name.to_owned(), setup, rows }
    }
}

/// An operation that prepares what it needs, measures one part of itself, and checks the result.
pub(crate) struct Row {
    pub name: String,
    pub probing: Probing,
    /// Whether etcd has no equivalent.
    pub is_norn_only: bool,
    operation: Box<dyn Operation>,
}

/// Whether the wait of another client is measured beside a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probing {
    None,
    Reported,
    /// The wait has a goal.
    Limited,
}

impl Row {
    fn new(name: &str, probing: Probing, operation: impl Operation + 'static) -> Row {
        Row { name: name.to_owned(), probing, is_norn_only: false, operation: Box::new(operation) }
    }

    pub(crate) fn norn_only(self) -> Row {
        Row { is_norn_only: true, ..self }
    }

    pub(crate) async fn run(&self, trial: &mut Trial) -> Outcome<Cost> {
        self.operation.run(trial).await
    }
}

/// A row that reads or lists, and must not keep other clients waiting.
pub(crate) fn read(name: &str, run: impl AsyncFn(&mut Trial) -> Outcome<Cost> + 'static) -> Row {
    Row::new(name, Probing::Limited, run)
}

/// A row that changes the server's state.
pub(crate) fn write(name: &str, run: impl AsyncFn(&mut Trial) -> Outcome<Cost> + 'static) -> Row {
    Row::new(name, Probing::Reported, run)
}

/// A row without another client: a tool, a start, or an idle server.
pub(crate) fn alone(name: &str, run: impl AsyncFn(&mut Trial) -> Outcome<Cost> + 'static) -> Row {
    Row::new(name, Probing::None, run)
}

/// An async closure that can be boxed.
trait Operation {
    fn run<'a>(&'a self, trial: &'a mut Trial) -> LocalBoxFuture<'a, Outcome<Cost>>;
}

impl<F: AsyncFn(&mut Trial) -> Outcome<Cost>> Operation for F {
    fn run<'a>(&'a self, trial: &'a mut Trial) -> LocalBoxFuture<'a, Outcome<Cost>> {
        Box::pin(self(trial))
    }
}
