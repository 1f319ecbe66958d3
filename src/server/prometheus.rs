//! Histograms and pages in Prometheus' text format.

mod histogram;
mod page;

pub use histogram::Histogram;
pub use page::MetricsPage;
