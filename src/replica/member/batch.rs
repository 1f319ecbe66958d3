//! The entries of a service's log.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::digests::{Results, StateDigest};
use super::protocol::Write;
use crate::error::RestoreError;
use crate::service::program::Format;

/// An entry or a snapshot begins with this and its format. One of format 1 begins with a number,
/// which never has these bytes, so a program of that time refuses the later ones.
const PREFIX: [u8; 10] = [0xff; 10];
const FORMAT: u8 = 2;
pub(super) const FORMAT_BYTES: usize = PREFIX.len() + 1;

/// One entry of the log: the writes that a leader has taken in one turn, and what it has decided.
#[derive(Debug, Serialize, Deserialize)]
pub struct Batch<C = Bytes> {
    pub time: Duration,
    /// The leader's limit for the sessions. Members with other limits would diverge.
    pub(super) clients_max: usize,
    pub writes: Vec<Write<C>>,
    /// The version of the service that executes these writes. It never falls.
    pub version: u32,
    pub decisions: Decisions,
    #[serde(skip)]
    pub(super) format: Format,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Decisions {
    /// The results that earlier writes must have had.
    pub(super) results: Results,
    /// The digest that an earlier state must have had.
    pub(super) state: Option<StateDigest>,
    /// Whether each member is to save the state after this batch.
    pub is_checkpoint: bool,
}

impl Decisions {
    pub(super) fn is_empty(&self) -> bool {
        self.results.is_empty() && self.state.is_none() && !self.is_checkpoint
    }
}

#[derive(Debug, thiserror::Error)]
#[error("it has the format {0} of a later version of Norn")]
struct LaterFormat(u8);

impl Batch {
    pub(super) fn encode(&self) -> Bytes {
        let commands: usize = self.writes.iter().map(|write| write.command.len() + 32).sum();
        let mut entry = Vec::with_capacity(commands + 64);

        write_format(&mut entry);
        postcard::to_extend(self, &mut entry).expect("plain data is encodable");
        entry.into()
    }
}

impl<'a> Batch<&'a [u8]> {
    /// # Errors
    /// The entry is not one of this crate.
    pub fn decode(entry: &'a [u8]) -> Result<Self, RestoreError> {
        let (format, content) = split_format(entry)?;
        if format == Format::Second {
            return Ok(postcard::from_bytes(content)?);
        }

        let (time, clients_max, writes) = postcard::from_bytes(content)?;
        Ok(Batch { time, clients_max, writes, version: 1, decisions: Decisions::default(), format })
    }
}

pub(super) fn write_format(out: &mut Vec<u8>) {
    out.extend(PREFIX);
    out.push(FORMAT);
}

/// The format of an entry or a snapshot, and its content.
pub(super) fn split_format(bytes: &[u8]) -> Result<(Format, &[u8]), RestoreError> {
    match bytes.strip_prefix(&PREFIX).and_then(<[u8]>::split_first) {
        Some((&FORMAT, content)) => Ok((Format::Second, content)),
        Some((&later, _)) => Err(LaterFormat(later).into()),
        None => Ok((Format::First, bytes)),
    }
}
