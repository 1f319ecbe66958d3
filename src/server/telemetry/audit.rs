//! The audit log (`--audit-log`): one JSON line for each change, with who made it.
//!
//! Commands are recorded when they are applied, on every member. So a write is recorded even if its
//! client has gone, and even if the member that received it has crashed.

mod operations;
mod record;
mod writer;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use norn_node::{AppliedCommand, Command, Members};

pub(crate) use self::operations::{describe_authentication, describe_call};
pub(crate) use self::record::{Field, Origin, Record};
use self::writer::RecordQueue;
use crate::config::flags::FlagValues;
use crate::log::Log;
use crate::log::file::{LogFile, Rotation};

/// Maximum number of proposals whose origin is remembered: as many as can be pending. Beyond that
/// the oldest is forgotten, which was lost with a leader.
const ORIGINS_MAX: usize = 200_000;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AuditError {
    #[error("--audit-log-rotation-config-json: {0}")]
    Rotation(String),
    #[error(
        "--audit-log: cannot open {path}: {source}; use a writable file in an existing directory"
    )]
    Open { path: PathBuf, source: std::io::Error },
    #[error("--audit-log: cannot start the thread that writes it: {0}")]
    Thread(std::io::Error),
}

#[derive(Debug)]
pub(crate) struct AuditLog {
    queue: Arc<RecordQueue>,
    /// The origins of this member's proposals that are not applied yet, by request ID.
    origins: BTreeMap<u64, Origin>,
    /// The commit index at startup. An earlier run may have recorded the entries up to it.
    replayed_until: u64,
}

/// Writes the remaining records when it is dropped.
pub(crate) struct CloseOnDrop(Arc<RecordQueue>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl AuditLog {
    /// `None` if the flags do not ask for an audit log.
    pub(crate) fn open(
        flags: &FlagValues,
        log: &Log,
        committed: u64,
    ) -> Result<Option<(AuditLog, CloseOnDrop)>, AuditError> {
        let path = Path::new(flags.text("audit-log"));
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        let rotation = Rotation::read(flags.text("audit-log-rotation-config-json"));
        let file = LogFile::open_private(path, rotation.map_err(AuditError::Rotation)?)
            .map_err(|source| AuditError::Open { path: path.to_owned(), source })?;
        let queue = RecordQueue::start(file, log.clone()).map_err(AuditError::Thread)?;
        let closer = CloseOnDrop(Arc::clone(&queue));
        Ok(Some((AuditLog { queue, origins: BTreeMap::new(), replayed_until: committed }, closer)))
    }

    pub(crate) fn remember_origin(&mut self, request_id: u64, origin: Origin) {
        self.origins.insert(request_id, origin);
        if self.origins.len() > ORIGINS_MAX {
            self.origins.pop_first();
        }
    }

    /// The record of an applied command, without its time. `None` if it is not audited.
    pub(crate) fn describe_applied(
        &mut self,
        applied: AppliedCommand,
        members: &Members,
    ) -> Option<Record> {
        let AppliedCommand { index, header, command, changes, result, revision, .. } = applied;
        let origin = self.origins.remove(&header.id);
        if matches!(command, Command::Txn(_)) && changes.is_empty() && result.is_ok() {
            return None;
        }
        let mut record = Record {
            user: header.username,
            origin: origin.unwrap_or_default(),
            result: result.map_or_else(|error| error.to_string(), |()| "ok".to_owned()),
            ..operations::describe_command(&command, !changes.is_empty())?
        };
        record.changes = changes;
        match command {
            // A leader revokes an expired lease as root, or as nobody while authentication is off.
            // Only that leader can tell this from a client's request.
            Command::LeaseRevoke(_) if origin.is_none() && applied.is_awaited => {
                record.operation = "LeaseExpire";
                record.user.clear();
            }
            Command::LeaseRevoke(_) if origin.is_none() && matches!(&*record.user, "" | "root") => {
                record.operation = "LeaseRevokeOrExpire";
            }
            // The keys of a lease may be many, and are not parts of a request.
            Command::LeaseRevoke(_) => {}
            _ => record.detach_keys(),
        }
        record.fields.push(("revision", Field::Number(revision)));
        record.fields.push(("index", Field::Number(index.cast_signed())));
        // A request ID starts with the low 16 bits of its member's ID.
        if let Some(member) = members.iter().find(|member| member.id << 48 == header.id >> 48 << 48)
        {
            record.fields.push(("member", Field::Id(member.id)));
        }
        if index <= self.replayed_until {
            record.fields.push(("note", Field::text("replayed at startup")));
        }
        Some(record)
    }

    /// Queues records. It never blocks.
    pub(crate) fn write(&self, mut records: Vec<Record>) {
        let now = crate::machine::runtime::time::unix();
        records.iter_mut().for_each(|record| record.time = now);
        self.queue.push(records);
    }

    /// Number of lines that were not written.
    pub(crate) fn dropped(&self) -> u64 {
        self.queue.dropped()
    }
}
