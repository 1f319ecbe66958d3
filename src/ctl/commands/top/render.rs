//! Formats one sample of one member: rates for people, and counts in JSON.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use norn_command::table;
use norn_go as go;
use norn_proto::nornpb::{TopResponse, Usage};
use serde_json::{Value, json};

use crate::print::Format;

const COLUMNS: [&str; 8] =
    ["cost", "req/s", "in/s", "out/s", "watches/s", "events/s", "conns/s", "open"];

#[derive(Clone, Copy, PartialEq)]
enum List {
    Total,
    Clients,
    Hosts,
    Users,
    Prefixes,
}

impl List {
    fn heading(self) -> &'static str {
        match self {
            List::Total => "member",
            List::Clients => "client",
            List::Hosts => "host",
            List::Users => "user",
            List::Prefixes => "prefix",
        }
    }

    fn has_connections(self) -> bool {
        matches!(self, List::Total | List::Hosts)
    }
}

pub(super) fn report(format: Format, endpoint: &str, report: &TopResponse) -> String {
    let time = go::timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    let total = report.total.clone().unwrap_or_default();
    if format == Format::Json {
        return json_line(endpoint, &time, &total, report);
    }

    let total = [Usage { name: format!("{endpoint} at {time}").into(), ..total }];
    let lists = [
        (List::Total, &total[..]),
        (List::Clients, &report.clients),
        (List::Hosts, &report.hosts),
        (List::Users, &report.users),
        (List::Prefixes, &report.prefixes),
    ];

    let seconds = report.duration_us.max(1) as f64 / 1e6;
    let mut text = String::new();
    for (list, rows) in lists.into_iter().filter(|(_, rows)| !rows.is_empty()) {
        let heading = [&COLUMNS[..], &[list.heading()]].concat();
        let rows: Vec<_> = rows.iter().map(|usage| cells(list, usage, seconds)).collect();
        if format == Format::Table {
            text += &table::render(&heading, &rows);
        } else {
            text += &aligned(&heading).to_ascii_uppercase();
            text.extend(rows.iter().map(|row| aligned(row)));
            text.push('\n');
        }
    }

    if report.approximate {
        text += "There were too many names to track all, so the rows are lower bounds.\n\n";
    }
    text
}

fn aligned(cells: &[impl AsRef<str>]) -> String {
    let (figures, name) = cells.split_at(COLUMNS.len());
    let widths = [7, 8, 8, 8, 10, 9, 8, 6];
    let figures = figures
        .iter()
        .zip(widths)
        .map(|(cell, width)| format!("{:>width$}", format!(" {}", cell.as_ref())));
    format!("{}  {}\n", figures.collect::<String>(), name[0].as_ref())
}

fn cells(list: List, usage: &Usage, seconds: f64) -> Vec<String> {
    let rate = |count: u64| (count as f64 / seconds).ceil() as u64;
    let connections =
        |count: u64| if list.has_connections() { count.to_string() } else { "-".to_owned() };
    let quoted = go::quote(&usage.name);
    let unquoted = &quoted[1..quoted.len() - 1];
    let name = match list {
        List::Users | List::Prefixes => quoted,
        _ if usage.user.is_empty() => unquoted.to_owned(),
        _ => format!("{unquoted} {}", go::quote(usage.user.as_bytes())),
    };
    vec![
        format!("{:.1}%", usage.cost_ns as f64 / 1e7 / seconds),
        rate(usage.requests).to_string(),
        go::format_size(rate(usage.received_bytes)),
        go::format_size(rate(usage.sent_bytes)),
        rate(usage.watches_created).to_string(),
        rate(usage.events).to_string(),
        connections(rate(usage.connections_opened)),
        connections(usage.connections_open),
        name,
    ]
}

fn json_line(endpoint: &str, time: &str, total: &Usage, report: &TopResponse) -> String {
    let rows = |list, rows: &[Usage]| Value::from_iter(rows.iter().map(|row| json_row(list, row)));
    let object = json!({
        "endpoint": endpoint,
        "time": time,
        "seconds": report.duration_us as f64 / 1e6,
        "approximate": report.approximate,
        "total": json_row(List::Total, total),
        "clients": rows(List::Clients, &report.clients),
        "hosts": rows(List::Hosts, &report.hosts),
        "users": rows(List::Users, &report.users),
        "prefixes": rows(List::Prefixes, &report.prefixes),
    });

    // serde_json leaves DEL and the C1 controls unescaped, which a terminal would interpret.
    let escape =
        |c: char| if c.is_control() { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    object.to_string().chars().map(escape).collect::<String>() + "\n"
}

fn json_row(list: List, usage: &Usage) -> Value {
    let mut row = json!({
        "requests": usage.requests,
        "received_bytes": usage.received_bytes,
        "sent_bytes": usage.sent_bytes,
        "watches_created": usage.watches_created,
        "events": usage.events,
        "cost_seconds": usage.cost_ns as f64 / 1e9,
    });

    match list {
        List::Total => {}
        // Base64, like all keys in JSON output.
        List::Prefixes => row["prefix"] = BASE64_STANDARD.encode(&usage.name).into(),
        _ => row[list.heading()] = String::from_utf8_lossy(&usage.name).into(),
    }
    if !usage.user.is_empty() {
        row["user"] = usage.user.clone().into();
    }
    if list.has_connections() {
        row["connections_opened"] = usage.connections_opened.into();
        row["connections_open"] = usage.connections_open.into();
    }
    row
}
