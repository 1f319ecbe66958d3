//! Scrubbing and self-repair. `docs/data-safety.md` describes them for operators.

pub(crate) mod presence;
pub(crate) mod scrub;
pub(crate) mod startup;
pub(crate) mod transfer;
