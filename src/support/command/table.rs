//! Human-readable tables.

/// Renders a table with box-drawing borders, like etcd's tools.
pub fn render(head: &[&str], rows: &[Vec<String>]) -> String {
    let count = |text: &str| text.chars().count();
    let widths: Vec<usize> = head
        .iter()
        .enumerate()
        .map(|(column, title)| {
            rows.iter().map(|cells| count(&cells[column])).chain([count(title)]).max().unwrap_or(0)
        })
        .collect();

    let rule = |left: &str, middle: &str, right: &str| {
        let bars: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", bars.join(middle))
    };
    let row = |cells: Vec<String>| format!("│ {} │\n", cells.join(" │ "));

    let mut out = rule("┌", "┬", "┐");
    out +=
        &row(head.iter().zip(&widths).map(|(title, &width)| format!("{title:^width$}")).collect());
    out += &rule("├", "┼", "┤");
    for cells in rows {
        out += &row(cells
            .iter()
            .zip(&widths)
            .map(|(cell, &width)| format!("{cell:>width$}"))
            .collect());
    }
    out + &rule("└", "┴", "┘")
}
