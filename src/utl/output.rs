//! Formats command results in the four output formats.

use norn_command::exit::{self, Exit, Outcome};
use norn_command::table::boxed;
use norn_go as go;
use norn_mvcc::KvHash;

use crate::status::Status;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Simple,
    Json,
    Fields,
    Table,
}

impl Form {
    /// # Errors
    /// The format is unknown.
    pub fn read(text: &str) -> Outcome<Form> {
        match text {
            "simple" => Ok(Form::Simple),
            "json" => Ok(Form::Json),
            "fields" => Ok(Form::Fields),
            "table" => Ok(Form::Table),
            "protobuf" => {
                Err(Exit::new(exit::BAD_FEATURE, "protobuf not supported as output format"))
            }
            _ => Err(Exit::new(exit::BAD_FEATURE, "unsupported output format")),
        }
    }
}

/// A value with its three labels: for JSON, for the fields format, and for the table header.
struct Column {
    json: &'static str,
    field: &'static str,
    head: &'static str,
    value: Value,
}

enum Value {
    Number(i64),
    Text(String),
    /// A number with a separate human-readable form.
    Shown(i64, String),
}

impl Column {
    fn plain(&self) -> String {
        match &self.value {
            Value::Number(n) | Value::Shown(n, _) => n.to_string(),
            Value::Text(text) => go::json_string(text),
        }
    }

    fn bare(&self) -> String {
        match &self.value {
            Value::Number(n) | Value::Shown(n, _) => n.to_string(),
            Value::Text(text) => text.clone(),
        }
    }

    fn shown(&self) -> String {
        match &self.value {
            Value::Number(n) => n.to_string(),
            Value::Text(text) | Value::Shown(_, text) => text.clone(),
        }
    }
}

fn render(form: Form, columns: &[Column]) -> String {
    let each = |show: &dyn Fn(&Column) -> String, separator: &str| {
        columns.iter().map(show).collect::<Vec<_>>().join(separator)
    };
    match form {
        Form::Simple => each(&Column::shown, ", ") + "\n",
        Form::Json => format!("{{{}}}\n", each(&|c| format!("\"{}\":{}", c.json, c.plain()), ",")),
        // Strings are not quoted in this format.
        Form::Fields => each(&|c| format!("\"{}\" : {}", c.field, c.bare()), "\n") + "\n",
        Form::Table => {
            let head: Vec<&str> = columns.iter().map(|column| column.head).collect();
            boxed(&head, &[columns.iter().map(Column::shown).collect()])
        }
    }
}

pub fn status(form: Form, status: &Status) -> String {
    let number = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    let hash = Value::Shown(i64::from(status.hash), format!("{:x}", status.hash));
    let bytes = Value::Shown(number(status.bytes), go::size(status.bytes));
    render(
        form,
        &[
            Column { json: "hash", field: "Hash", head: "HASH", value: hash },
            Column {
                json: "revision",
                field: "Revision",
                head: "REVISION",
                value: Value::Number(status.revision),
            },
            Column {
                json: "totalKey",
                field: "Keys",
                head: "TOTAL KEYS",
                value: Value::Number(number(status.keys as u64)),
            },
            Column { json: "totalSize", field: "Size", head: "TOTAL SIZE", value: bytes },
            Column {
                json: "version",
                field: "Version",
                head: "VERSION",
                value: Value::Text(status.version.clone()),
            },
        ],
    )
}

pub fn hash_kv(form: Form, hash: &KvHash) -> String {
    let column = |json, field, head, n| Column { json, field, head, value: Value::Number(n) };
    render(
        form,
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
