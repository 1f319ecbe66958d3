//! Sizes with units, as operators write them.

/// Parses a size in bytes, with an optional unit as in `512MB`, `1.5GiB` or Kubernetes' `512Mi`.
pub(super) fn parse(text: &str) -> Option<f64> {
    let text = text.trim();
    let unit_start = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(unit_start);

    let unit = unit.trim_start().to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (prefix, base) = match unit.strip_suffix('i') {
        Some(prefix) if !prefix.is_empty() => (prefix, 1_024_f64),
        _ => (unit, 1_000.0),
    };

    let exponent = ["", "k", "m", "g", "t"].iter().position(|known| *known == prefix)?;
    Some(number.parse::<f64>().ok()? * base.powi(exponent as i32))
}
