//! Bar charts and curves for reports, as SVG.

use std::fmt::Write as _;

use crate::table::Table;

const MARGIN: f64 = 12.0;
const BARS_TOP: f64 = 62.0;
const BAR_ROW_HEIGHT: f64 = 28.0;
/// The width of a line chart.
const WIDTH: f64 = 860.0;
const COLORS: [&str; 4] = ["#1f5fa8", "#c2571a", "#2b7a4b", "#7a3b8f"];

fn begin_svg(out: &mut String, height: f64) {
    let _ = write!(
        out,
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" font-size=\"13\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n"
    );
}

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

pub(crate) struct Curve {
    pub name: String,
    pub points: Vec<(f64, f64)>,
}

/// Draws curves over a logarithmic axis. A value that grows with the logarithm is a straight line.
pub(crate) fn line_chart(title: &str, x_name: &str, unit: &str, curves: &[Curve]) -> String {
    const HEIGHT: f64 = 330.0;
    const LEFT: f64 = 70.0;
    const TOP: f64 = 50.0;
    const BOTTOM: f64 = 280.0;

    let points = || curves.iter().flat_map(|curve| &curve.points);
    let x_min = points().fold(f64::MAX, |least, (x, _)| least.min(*x)).max(1.0);
    let x_max = points().fold(x_min * 10.0, |most, (x, _)| most.max(*x));
    let y_max = points().fold(f64::MIN_POSITIVE, |most, (_, y)| most.max(*y)) * 1.1;
    let right = WIDTH - 200.0;
    let x =
        |value: f64| LEFT + (value.max(1.0) / x_min).ln() / (x_max / x_min).ln() * (right - LEFT);
    let y = |value: f64| BOTTOM - value / y_max * (BOTTOM - TOP);

    let mut out = String::new();
    begin_svg(&mut out, HEIGHT);
    write_text(&mut out, 12.0, 22.0, "start", title);
    let _ =
        writeln!(out, "<path d=\"M{LEFT} {TOP}V{BOTTOM}H{right}\" fill=\"none\" stroke=\"#444\"/>");

    for step in 0..=4 {
        let value = y_max * f64::from(step) / 4.0;
        let digits = if y_max < 10.0 { 1 } else { 0 };
        write_text(&mut out, LEFT - 6.0, y(value) + 4.0, "end", &format!("{value:.digits$}"));
    }
    write_text(&mut out, LEFT, TOP - 8.0, "end", unit);

    let mut ticks: Vec<f64> = points().map(|(x, _)| *x).collect();
    ticks.sort_by(f64::total_cmp);
    ticks.dedup();
    for tick in ticks {
        write_text(&mut out, x(tick), BOTTOM + 18.0, "middle", &format!("{tick:.0}"));
    }
    write_text(&mut out, right, BOTTOM + 38.0, "end", x_name);

    for (position, curve) in curves.iter().enumerate() {
        let color = COLORS[position % COLORS.len()];
        let pixels: Vec<_> = curve.points.iter().map(|(size, cost)| (x(*size), y(*cost))).collect();
        write_curve(&mut out, &pixels, color);

        let legend_x = right + 20.0;
        let legend_y = TOP + 20.0 * position as f64;
        let _ = writeln!(
            out,
            r#"<rect x="{legend_x}" y="{legend_y}" width="12" height="12" fill="{color}"/>"#
        );
        write_text(&mut out, legend_x + 18.0, legend_y + 11.0, "start", &curve.name);
    }
    out + "</svg>\n"
}

fn write_curve(out: &mut String, pixels: &[(f64, f64)], color: &str) {
    let points: Vec<String> = pixels.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let points = points.join(" ");
    let _ = writeln!(
        out,
        r#"<polyline points="{points}" fill="none" stroke="{color}" stroke-width="2"/>"#
    );

    for (x, y) in pixels {
        let _ = writeln!(out, r#"<circle cx="{x:.1}" cy="{y:.1}" r="3" fill="{color}"/>"#);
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

    #[test]
    fn x_axis_is_logarithmic() {
        let points = vec![(1.0, 1.0), (10.0, 2.0), (100.0, 3.0)];
        let picture =
            line_chart("growth", "keys", "us", &[Curve { name: "put".to_owned(), points }]);
        let line = picture.split("points=\"").nth(1).and_then(|rest| rest.split('"').next());
        let xs: Vec<f64> = line
            .expect("a curve")
            .split(' ')
            .filter_map(|point| point.split(',').next()?.parse().ok())
            .collect();
        assert_eq!(xs, [70.0, 365.0, 660.0]);
    }
}
