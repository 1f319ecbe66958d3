//! Histograms and pages in Prometheus' text format.

mod histogram;
mod page;

pub(crate) use histogram::Histogram;
pub(crate) use page::MetricsPage;
