//! A table of results: a row per measurement, a column per server, and one value per round.

use std::fmt::Write as _;

use serde_json::{Value, json};

pub(crate) struct Row {
    pub name: String,
    pub unit: String,
    /// Values of the rounds, with one list per server.
    pub values: Vec<Vec<f64>>,
}

pub(crate) struct Table {
    pub title: String,
    pub servers: Vec<String>,
    pub rows: Vec<Row>,
}

impl Table {
    pub(crate) fn new(title: &str, servers: Vec<String>) -> Table {
        Table { title: title.to_owned(), servers, rows: Vec::new() }
    }

    pub(crate) fn add(&mut self, server: usize, name: &str, unit: &str, value: f64) {
        let at = self.rows.iter().position(|row| row.name == name).unwrap_or_else(|| {
            let values = vec![Vec::new(); self.servers.len()];
            self.rows.push(Row { name: name.to_owned(), unit: unit.to_owned(), values });
            self.rows.len() - 1
        });
        self.rows[at].values[server].push(value);
    }

    /// A value that is not finite becomes `null`.
    pub(crate) fn json(&self) -> Value {
        let row = |row: &Row| json!({ "name": row.name, "unit": row.unit, "values": row.values });
        let rows: Vec<Value> = self.rows.iter().map(row).collect();

        json!({ "title": self.title, "servers": self.servers, "rows": rows })
    }

    /// Reads what [`Table::json`] writes, and leaves out the values that are `null`.
    pub(crate) fn from_json(table: &Value) -> Option<Table> {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let numbers = |list: &Value| -> Option<Vec<f64>> {
            Some(list.as_array()?.iter().filter_map(Value::as_f64).collect())
        };

        let mut rows = Vec::new();
        for row in table["rows"].as_array()? {
            let values = row["values"].as_array()?.iter().map(numbers).collect::<Option<_>>()?;
            rows.push(Row { name: text(&row["name"])?, unit: text(&row["unit"])?, values });
        }

        let servers = table["servers"].as_array()?.iter().map(text).collect::<Option<_>>()?;
        Some(Table { title: text(&table["title"])?, servers, rows })
    }

    /// The name of each row that has a ratio of the first server to the last, with that ratio.
    pub(crate) fn ratios(&self) -> impl Iterator<Item = (&str, f64)> {
        self.rows.iter().filter_map(|row| Some((row.name.as_str(), row.ratio(0)?)))
    }

    /// Formats the table as Markdown. The last server is the baseline for the ratios.
    pub(crate) fn markdown(&self) -> String {
        let others = self.servers.len() - 1;
        let mut out = String::from("| | unit |");
        for server in &self.servers {
            let _ = write!(out, " {server} |");
        }
        for server in &self.servers[..others] {
            let _ = write!(out, " {server} / {} |", self.servers[others]);
        }
        out += "\n|---|---|";
        out += &"---|".repeat(self.servers.len() + others);
        out.push('\n');

        for row in &self.rows {
            let _ = write!(out, "| {} | {} |", row.name, row.unit);
            for values in &row.values {
                let _ = write!(out, " {} |", format_cell(values));
            }
            for server in 0..others {
                let _ = match row.ratio(server) {
                    Some(ratio) => write!(out, " {ratio:.1} |"),
                    None => write!(out, " - |"),
                };
            }
            out.push('\n');
        }
        out
    }
}

impl Row {
    /// The ratio of a server's value to that of the last server.
    pub(crate) fn ratio(&self, server: usize) -> Option<f64> {
        let last = self.values.last().filter(|values| !values.is_empty())?;
        let values = self.values.get(server).filter(|values| !values.is_empty())?;
        Some(mean(values) / mean(last)).filter(|ratio| ratio.is_finite())
    }
}

pub(crate) fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len().max(1) as f64
}

/// The mean, and half of the spread if there are several values.
fn format_cell(values: &[f64]) -> String {
    let low = values.iter().copied().fold(f64::MAX, f64::min);
    let high = values.iter().copied().fold(0.0, f64::max);
    let digits = if mean(values) < 10.0 { 2 } else { 0 };
    match values.len() {
        0 => "-".into(),
        1 => format!("{:.digits$}", values[0]),
        _ => format!("{:.digits$} ±{:.digits$}", mean(values), (high - low) / 2.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_mean_spread_and_ratio() {
        let mut table = Table::new("costs", vec!["etcd".to_owned(), "norn".to_owned()]);
        table.add(0, "put", "us", 48.0);
        table.add(1, "put", "us", 3.0);
        table.add(1, "put", "us", 5.0);
        table.add(1, "only ours", "s", 20.0);
        assert_eq!(
            table.markdown(),
            "| | unit | etcd | norn | etcd / norn |\n\
             |---|---|---|---|---|\n\
             | put | us | 48 | 4.00 ±1.00 | 12.0 |\n\
             | only ours | s | - | 20 | - |\n"
        );
    }
}
