//! Bar charts for reports, as SVG.

use std::fmt::Write as _;

use crate::table::Table;

const MARGIN: f64 = 12.0;
const BARS_TOP: f64 = 62.0;
const BAR_ROW_HEIGHT: f64 = 28.0;

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

fn write_heading(out: &mut String, y: f64, text: &str) {
    let text = escape(text);
    let _ = writeln!(out, r#"<text x="{MARGIN}" y="{y}" font-weight="bold">{text}</text>"#);
}

fn write_text(out: &mut String, x: f64, y: f64, anchor: &str, text: &str) {
    let text = escape(text);
    let _ = writeln!(out, "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>");
}

/// Draws the ratio of the first server to the last one for each row, under the title of its table.
/// With short names the picture is narrow, so that its text stays legible on a phone.
pub(crate) fn bar_chart(title: &str, caption: &str, tables: &[&Table]) -> String {
    let bars = || tables.iter().flat_map(|table| table.ratios());
    let axis = RatioAxis::new(bars());
    let width = axis.right() + 40.0;

    let mut body = String::new();
    let mut y = BARS_TOP;
    for table in tables.iter().filter(|table| table.ratios().next().is_some()) {
        write_heading(&mut body, y + 19.0, &table.title);
        y += BAR_ROW_HEIGHT;
        for (name, ratio) in table.ratios() {
            let end = axis.x(ratio);
            write_text(&mut body, MARGIN, y + 15.0, "start", name);
            let _ = writeln!(
                body,
                r##"<rect x="{}" y="{y}" width="{:.1}" height="20" fill="#6aa5dc"/>"##,
                axis.left,
                end - axis.left
            );
            write_text(&mut body, end + 5.0, y + 15.0, "start", &format!("{ratio:.1}×"));
            y += BAR_ROW_HEIGHT;
        }
    }
    axis.draw(&mut body, y);
    write_text(&mut body, width - MARGIN, y + 45.0, "end", caption);

    let height = y + 58.0;
    let mut out = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}"
 viewBox="0 0 {width} {height}" role="img"
 font-family="Helvetica, Arial, sans-serif" font-size="15" fill="#222">
<title>{}</title>
<rect width="100%" height="100%" fill="white"/>
"##,
        escape(title)
    );
    write_heading(&mut out, 26.0, title);
    out + &body + "</svg>\n"
}

/// The axis of a bar chart. It begins at zero, and ends at the first tick that no bar exceeds.
struct RatioAxis {
    left: f64,
    tick_step: usize,
    last_tick: usize,
}

impl RatioAxis {
    const LENGTH: f64 = 265.0;
    const TICKS_MAX: usize = 5;
    /// An outlier would leave no space for the other bars.
    const RATIO_MAX: f64 = 20.0;
    /// An upper estimate of the mean width of a character.
    const CHARACTER_WIDTH: f64 = 8.0;

    fn new<'a>(bars: impl Iterator<Item = (&'a str, f64)>) -> RatioAxis {
        let mut longest_name = 25;
        let mut largest_ratio: f64 = 1.0;
        for (name, ratio) in bars {
            longest_name = longest_name.max(name.chars().count());
            largest_ratio = largest_ratio.max(ratio);
        }

        let end = largest_ratio.min(Self::RATIO_MAX).ceil() as usize;
        let tick_step = end.div_ceil(Self::TICKS_MAX);
        let left = MARGIN + Self::CHARACTER_WIDTH * longest_name as f64 + 3.0;
        RatioAxis { left, tick_step, last_tick: end.next_multiple_of(tick_step) }
    }

    fn right(&self) -> f64 {
        self.left + Self::LENGTH
    }

    fn x(&self, ratio: f64) -> f64 {
        self.left + Self::LENGTH * (ratio / self.last_tick as f64).min(1.0)
    }

    /// Draws the axis at `y`, and a dashed line at the ratio 1.
    fn draw(&self, out: &mut String, y: f64) {
        let corner = format!("M{} {BARS_TOP}V{y}H{}", self.left, self.right());
        let _ = writeln!(out, r##"<path d="{corner}" fill="none" stroke="#555"/>"##);
        for tick in (0..=self.last_tick).step_by(self.tick_step) {
            let x = self.x(tick as f64);
            let _ = writeln!(out, r##"<path d="M{x:.1} {y}v5" stroke="#555"/>"##);
            write_text(out, x, y + 21.0, "middle", &format!("{tick}×"));
        }

        let x = self.x(1.0);
        let line = format!("M{x:.1} {BARS_TOP}V{y}");
        let _ = writeln!(out, r##"<path d="{line}" stroke="#222" stroke-dasharray="4 3"/>"##);
        write_text(out, x - 8.0, BARS_TOP - 7.0, "start", "1× = equal");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_width_is_proportional_to_value() {
        let mut table = Table::new("costs", vec!["etcd".to_owned(), "Norn".to_owned()]);
        for (name, ratio) in [("put & get", 5.0), ("list", 10.0)] {
            table.add(0, name, "us", ratio);
            table.add(1, name, "us", 1.0);
        }

        let picture = bar_chart("ratios", "", &[&table]);
        let widths: Vec<f64> = picture
            .split("width=\"")
            .skip(2)
            .filter_map(|rest| rest.split('"').next()?.parse().ok())
            .collect();
        assert_eq!(widths.len(), 2);
        assert_eq!(widths[1], 2.0 * widths[0]);
        assert!(picture.contains("put &amp; get"));
    }
}
