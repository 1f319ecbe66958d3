//! Formats command results in the four output formats.

use norn_command::exit::{self, CommandError, CommandResult};
use norn_command::table;
use norn_go as go;
use norn_mvcc::KvHash;

use crate::snapshot::status::SnapshotStatus;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    Simple,
    Json,
    Fields,
    Table,
}

impl OutputFormat {
    /// # Errors
    /// The format is unknown.
    pub(crate) fn parse(text: &str) -> CommandResult<OutputFormat> {
        match text {
            "simple" => Ok(OutputFormat::Simple),
            "json" => Ok(OutputFormat::Json),
            "fields" => Ok(OutputFormat::Fields),
            "table" => Ok(OutputFormat::Table),
            "protobuf" => {
                Err(CommandError::new(exit::BAD_FEATURE, "protobuf not supported as output format"))
            }
            _ => Err(CommandError::new(exit::BAD_FEATURE, "unsupported output format")),
        }
    }
}

/// A value with its three labels: for JSON, for the fields format, and for the table header.
struct Column {
    json: &'static str,
    field: &'static str,
    header: &'static str,
    value: ColumnValue,
}

enum ColumnValue {
    Number(i64),
    Text(String),
    /// A number with a separate human-readable form.
    Formatted(i64, String),
}

impl Column {
    fn to_json(&self) -> String {
        match &self.value {
            ColumnValue::Number(number) | ColumnValue::Formatted(number, _) => number.to_string(),
            ColumnValue::Text(text) => go::json_string(text),
        }
    }

    fn to_raw(&self) -> String {
        match &self.value {
            ColumnValue::Number(number) | ColumnValue::Formatted(number, _) => number.to_string(),
            ColumnValue::Text(text) => text.clone(),
        }
    }

    fn to_display(&self) -> String {
        match &self.value {
            ColumnValue::Number(number) => number.to_string(),
            ColumnValue::Text(text) | ColumnValue::Formatted(_, text) => text.clone(),
        }
    }
}

fn render(form: OutputFormat, columns: &[Column]) -> String {
    let join = |show: &dyn Fn(&Column) -> String, separator: &str| {
        columns.iter().map(show).collect::<Vec<_>>().join(separator)
    };
    match form {
        OutputFormat::Simple => join(&Column::to_display, ", ") + "\n",
        OutputFormat::Json => {
            format!(
                "{{{}}}\n",
                join(&|column| format!("\"{}\":{}", column.json, column.to_json()), ",")
            )
        }
        // Strings are not quoted in this format.
        OutputFormat::Fields => {
            join(&|column| format!("\"{}\" : {}", column.field, column.to_raw()), "\n") + "\n"
        }
        OutputFormat::Table => {
            let header: Vec<&str> = columns.iter().map(|column| column.header).collect();
            table::render(&header, &[columns.iter().map(Column::to_display).collect()])
        }
    }
}

pub(crate) fn format_status(form: OutputFormat, status: &SnapshotStatus) -> String {
    let number = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let hash = ColumnValue::Formatted(i64::from(status.hash), format!("{:x}", status.hash));
    let bytes = ColumnValue::Formatted(number(status.bytes), go::format_size(status.bytes));
    render(
        form,
        &[
            Column { json: "hash", field: "Hash", header: "HASH", value: hash },
            Column {
                json: "revision",
                field: "Revision",
                header: "REVISION",
                value: ColumnValue::Number(status.revision),
            },
            Column {
                json: "totalKey",
                field: "Keys",
                header: "TOTAL KEYS",
                value: ColumnValue::Number(number(status.keys as u64)),
            },
            Column { json: "totalSize", field: "Size", header: "TOTAL SIZE", value: bytes },
            Column {
                json: "version",
                field: "Version",
                header: "VERSION",
                value: ColumnValue::Text(status.version.clone()),
            },
        ],
    )
}

pub(crate) fn format_hash_kv(format: OutputFormat, hash: &KvHash) -> String {
    let column = |json, field, header, number| Column {
        json,
        field,
        header,
        value: ColumnValue::Number(number),
    };
    render(
        format,
        &[
            column("hash", "Hash", "HASH", i64::from(hash.hash)),
            column("hashRevision", "Hash revision", "HASH REVISION", hash.hash_revision),
            column(
                "compactRevision",
                "Compact revision",
                "COMPACT REVISION",
                hash.compact_revision,
            ),
        ],
    )
}
