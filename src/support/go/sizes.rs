//! Sizes as the tables of etcd's tools show them.

/// Formats a size such as `20 kB` or `2.1 GB`: powers of 1000, with one decimal below 10.
pub fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let mut exponent = bytes.ilog10() / 3;
    if exponent as usize >= UNITS.len() {
        exponent = UNITS.len() as u32 - 1;
    }
    let value = (bytes as f64 / 1000f64.powi(exponent as i32) * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[exponent as usize];
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes_in_si_units() {
        for (bytes, text) in [
            (0, "0 B"),
            (20_480, "20 kB"),
            (2_147_483_648, "2.1 GB"),
            (999, "999 B"),
            (1000, "1.0 kB"),
        ] {
            assert_eq!(format_size(bytes), text);
        }
    }
}
