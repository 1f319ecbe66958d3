//! The violation of an invariant.

/// An invariant violation, with the history that shows it.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The invariant, as one sentence.
    pub invariant: &'static str,
    /// The smallest part of the history that shows it.
    pub detail: String,
    /// The calls that show it, as (client, call time), for highlighting on the HTML page.
    pub calls: Vec<(usize, u64)>,
    /// The watch that shows it: member, first revision, and the revision of the response.
    pub watch: Option<(usize, i64, i64)>,
}

impl Failure {
    pub fn new(invariant: &'static str, detail: impl Into<String>) -> Failure {
        Failure { invariant, detail: detail.into(), calls: Vec::new(), watch: None }
    }

    pub fn with_calls(self, calls: Vec<(usize, u64)>) -> Failure {
        Failure { calls, ..self }
    }
}

pub type CheckResult = Result<(), Failure>;
