//! A latency histogram, in which every value is within 1%, also the maximum.

use std::time::Duration;

const SIGNIFICANT_DIGITS: u8 = 2;

/// Its values are nanoseconds.
#[derive(Clone)]
pub struct Histogram(hdrhistogram::Histogram<u64>);

impl Default for Histogram {
    fn default() -> Self {
        let histogram = hdrhistogram::Histogram::new_with_max(u64::MAX, SIGNIFICANT_DIGITS);
        Histogram(histogram.expect("the bounds are valid"))
    }
}

impl Histogram {
    pub fn record(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The latency at a quantile, in microseconds. `quantile` is from 0 to 1.
    pub fn quantile_micros(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_accurate() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile_micros(0.99), 0.0);
        (1..=1000).for_each(|i| histogram.record(Duration::from_micros(i)));
        assert!((500.0..505.0).contains(&histogram.quantile_micros(0.5)));
        assert!((1000.0..1010.0).contains(&histogram.quantile_micros(1.0)));
    }
}
