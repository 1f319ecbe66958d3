//! The audit log (`--audit-log`): one JSON line for each change, with who made it.
//!
//! Commands are recorded when they are applied, on every member. So a write is recorded even if its
//! client has gone, and even if the member that received it has crashed.

mod operations;
mod peer_download;
mod record;
mod torn_line;
mod writer;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use norn_node::{AppliedCommand, Command, Members};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

pub(crate) use self::operations::{describe_authentication, describe_call};
pub(crate) use self::peer_download::PeerDownload;
pub(crate) use self::record::{Field, Origin, Record};
use self::writer::RecordQueue;
use crate::config::AuditLogConfig;
use crate::log::Log;
use crate::log::file::{LogFile, Rotation, RotationError};

/// Maximum number of proposals whose origin is remembered: as many as can be pending. Beyond that
/// the oldest origin is forgotten, because its proposal must have been lost in a leader change.
const ORIGINS_MAX: usize = 200_000;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AuditError {
    #[error("--audit-log-rotation-config-json: {0}")]
    Rotation(#[source] RotationError),
    #[error(
        "--audit-log: cannot open {path}: {source}; use a writable file in an existing directory"
    )]
    Open { path: PathBuf, source: std::io::Error },
    #[error("--audit-log: the named pipe {0} has no reader; start its reader first, or use a file")]
    NoReader(PathBuf),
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

/// Opens `path` if it is a named pipe. Unlike a normal open, this does not wait for a reader.
fn open_if_pipe(path: &Path) -> Result<Option<OwnedFd>, AuditError> {
    if !path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        return Ok(None);
    }
    match rustix::fs::open(path, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
    {
        Ok(pipe) => Ok(Some(pipe)),
        Err(Errno::NXIO) => Err(AuditError::NoReader(path.to_owned())),
        Err(error) => Err(AuditError::Open { path: path.to_owned(), source: error.into() }),
    }
}

impl AuditLog {
    pub(crate) fn open(
        config: &AuditLogConfig,
        log: &Log,
        committed: u64,
    ) -> Result<(AuditLog, CloseOnDrop), AuditError> {
        let path = config.path.as_path();
        let rotation = Rotation::read(&config.rotation_json);
        let rotation = rotation.map_err(AuditError::Rotation)?;

        // Keep the pipe open until the file is open, or its reader would see the end of its input.
        let _pipe = open_if_pipe(path)?;
        let repaired = torn_line::repair(path);
        let mut file = LogFile::open_private(path, rotation)
            .map_err(|source| AuditError::Open { path: path.to_owned(), source })?;
        if let Err(error) = repaired {
            let path = path.display().to_string();
            let error = error.to_string();
            log.warn(
                "cannot check or repair the last line of the audit log; it may not be valid JSON",
                &[("path", (&path).into()), ("error", (&error).into())],
            );
            // End the torn line, so that the next is valid. The writer reports a file that is not
            // writable.
            let _ = file.write_whole(b"\n");
        }

        let queue = RecordQueue::start(file, log.clone()).map_err(AuditError::Thread)?;
        let closer = CloseOnDrop(Arc::clone(&queue));
        Ok((AuditLog { queue, origins: BTreeMap::new(), replayed_until: committed }, closer))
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
        let has_origin = origin.is_some();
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
            // A leader revokes an expired lease as root, or without a user if authentication is
            // off. Only that leader can tell this from a client's request.
            Command::LeaseRevoke(_) if !has_origin && applied.is_awaited => {
                record.operation = "LeaseExpire";
                record.user.clear();
            }
            Command::LeaseRevoke(_) if !has_origin && matches!(&*record.user, "" | "root") => {
                record.operation = "LeaseRevokeOrExpire";
                record.user.clear();
            }
            // The keys of a lease may be many, and are not parts of a request.
            Command::LeaseRevoke(_) => {}
            _ => record.detach_keys(),
        }

        record.fields.push(("revision", Field::Number(revision)));
        record.fields.push(("index", Field::Number(index.cast_signed())));
        // A request ID starts with the low 16 bits of its member's ID.
        let proposer = (header.id >> 48) as u16;
        if let Some(member) = members.iter().find(|member| member.id as u16 == proposer) {
            record.fields.push(("member", Field::Id(member.id)));
        }
        if index <= self.replayed_until {
            record.fields.push(("note", Field::text("replayed at startup")));
        } else if applied.is_late {
            record.fields.push(("note", Field::text("applied while catching up")));
        }
        Some(record)
    }

    /// The record of the entry `index`, which has removed a member in favour of its successor.
    pub(crate) fn describe_replacement(
        &self,
        index: u64,
        id: u64,
        successor: u64,
        peer_urls: &[String],
    ) -> Record {
        let mut fields = vec![
            ("id", Field::Id(id)),
            ("new_id", Field::Id(successor)),
            ("peer_urls", Field::text(peer_urls.join(","))),
            ("index", Field::Number(index.cast_signed())),
        ];
        if index <= self.replayed_until {
            fields.push(("note", Field::text("replayed at startup")));
        }
        Record { operation: "MemberReplace", fields, result: "ok".to_owned(), ..Record::default() }
    }

    /// Queues records. It never blocks.
    pub(crate) fn write(&self, mut records: Vec<Record>) {
        let now = crate::platform::runtime::time::unix();
        for record in &mut records {
            record.time = now;
        }
        self.queue.push(records);
    }

    /// Number of lines that were not written.
    pub(crate) fn dropped(&self) -> u64 {
        self.queue.dropped()
    }
}
