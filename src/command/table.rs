//! Human-readable tables.

#[doc(hidden)]
pub use crate::compat::in_table::*;

/// Renders a table with box-drawing borders, like etcd's tools.
pub fn render(head: &[&str], rows: &[Vec<String>]) -> String {
    let count = |s: &str| s.chars().count();
    let widths: Vec<usize> = head
        .iter()
        .enumerate()
        .map(|(i, h)| rows.iter().map(|r| count(&r[i])).chain([count(h)]).max().unwrap_or(0))
        .collect();
    let rule = |left: &str, middle: &str, right: &str| {
        let bars: Vec<String> = widths.iter().map(|w| "─".repeat(w + 2)).collect();
        format!("{left}{}{right}\n", bars.join(middle))
    };
    let row = |cells: Vec<String>| format!("│ {} │\n", cells.join(" │ "));
    let mut out = rule("┌", "┬", "┐");
    out += &row(head.iter().zip(&widths).map(|(h, &w)| format!("{h:^w$}")).collect());
    out += &rule("├", "┼", "┤");
    for cells in rows {
        out += &row(cells.iter().zip(&widths).map(|(c, &w)| format!("{c:>w$}")).collect());
    }
    out + &rule("└", "┴", "┘")
}
