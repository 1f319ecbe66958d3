//! The recording of a whole run, passed as a file from the process that ran it to one that prints
//! or renders it.

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;

use bincode::{Decode, Encode};

use crate::failure::Failure;
use crate::record::TraceRecord;

/// Maximum size of a recording. The reader rejects lengths in a corrupt file that would need more.
const BYTES_MAX: usize = 1 << 30;

/// Who takes part in a run.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Setup {
    /// Number of initial members.
    pub nodes: usize,
    /// Number of member machines. In the cluster tier, client machines are numbered after them.
    pub machines: usize,
    pub clients: usize,
    pub watchers: usize,
    /// All parameters, as text.
    pub options: String,
}

#[derive(Clone, Debug, Encode, Decode)]
pub struct Recording {
    pub setup: Setup,
    pub hash: u64,
    pub failure: Option<RecordedFailure>,
    pub records: Vec<TraceRecord>,
}

/// An invariant violation.
#[derive(Clone, Debug, Encode, Decode)]
pub struct RecordedFailure {
    pub invariant: String,
    pub detail: String,
    pub calls: Vec<(usize, u64)>,
    pub watch: Option<(usize, i64, i64)>,
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<BYTES_MAX>()
}

impl Recording {
    pub fn new(
        setup: Setup,
        hash: u64,
        failure: Option<&Failure>,
        records: Vec<TraceRecord>,
    ) -> Recording {
        Recording {
            setup,
            hash,
            failure: failure.map(|failure| RecordedFailure {
                invariant: failure.invariant.to_owned(),
                detail: crate::report::collapse_padding(&failure.detail),
                calls: failure.calls.clone(),
                watch: failure.watch,
            }),
            records,
        }
    }

    pub fn write(&self, file: &Path) -> Result<(), String> {
        let describe = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
        let mut out = BufWriter::new(File::create(file).map_err(|e| describe(&e))?);
        bincode::encode_into_std_write(self, &mut out, config()).map_err(|e| describe(&e))?;
        out.flush().map_err(|e| describe(&e))
    }

    /// # Errors
    /// The file cannot be read, or is not a recording.
    pub fn read(file: &Path) -> Result<Recording, String> {
        let describe = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
        let mut from = BufReader::new(File::open(file).map_err(|e| describe(&e))?);
        let recording =
            bincode::decode_from_std_read(&mut from, config()).map_err(|e| describe(&e))?;
        match from.fill_buf().map_err(|e| describe(&e))? {
            [] => Ok(recording),
            _ => Err(describe(&"a recording of another version")),
        }
    }

    /// Writes every event as a line of text.
    pub fn write_lines(&self, file: &str) -> Result<(), String> {
        let describe = |error: std::io::Error| format!("{file}: {error}");
        let mut out = BufWriter::new(File::create(file).map_err(describe)?);
        for record in &self.records {
            writeln!(out, "{}", record.to_string().trim_end()).map_err(describe)?;
        }
        out.flush().map_err(describe)
    }
}
