//! A member opened without clients, peers or a real clock, to read or modify its data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_node::{
    Config, Credentials, Error, Host, Input, Method, Node, NodeEvent, Ports, StreamId, Time, Token,
};
use norn_raft::Message;
use norn_storage::wal::{Save, Wal, WalOptions, WalPosition, WalState};
use norn_storage::{Disk as _, FileName};

use crate::layered_disk::{LayeredDisk, LayeredReader, Place};
use crate::placeholder::is_placeholder;

/// If the node's next deadline is further away than this, it is considered idle.
const PAUSE_MS_MAX: u64 = 60_000;

pub struct OfflineMember {
    host: Host<LayeredDisk, LayeredReader>,
    answers: Answers,
    now: Time,
    place: Place,
}

/// Which log entries to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entries {
    /// Entries that this member knows to be committed.
    Committed,
    /// All entries of this member. Without a quorum, it is unknown which of the last ones were
    /// acknowledged.
    All,
}

#[derive(Default)]
struct Answers {
    replies: BTreeMap<u64, Result<Bytes, Error>>,
    failed: Option<String>,
}

impl Ports for Answers {
    fn send(&mut self, _: Vec<Message>) {}

    fn reply(&mut self, token: Token, result: Result<Bytes, Error>) {
        self.replies.insert(token.0, result);
    }

    fn watch(&mut self, _: StreamId, _: Bytes) {}

    fn event(&mut self, event: NodeEvent) {
        if let NodeEvent::Failed { reason } = event {
            self.failed = Some(reason);
        }
    }
}

impl OfflineMember {
    /// Opens the member in `place` without modifying it. New files go to `scratch`.
    ///
    /// # Errors
    /// The member could not start there: there is no log, or the data is damaged.
    pub fn look_at(
        place: Place,
        entries: Entries,
        scratch: &Path,
    ) -> Result<OfflineMember, String> {
        let disk = LayeredDisk::above(place, scratch);
        OfflineMember::open(disk, entries, Place::new(scratch))
    }

    /// Opens the member in `place` to change it.
    ///
    /// # Errors
    /// The member could not start there: there is no log, or the data is damaged.
    pub fn change(place: Place) -> Result<OfflineMember, String> {
        OfflineMember::open(LayeredDisk::plain(place.clone()), Entries::Committed, place)
    }

    fn open(
        mut disk: LayeredDisk,
        entries: Entries,
        place: Place,
    ) -> Result<OfflineMember, String> {
        let config = Config::offline();
        let shown = disk.shown().to_owned();
        let named = |error: String| format!("{}: {error}", shown.display());
        let has_log =
            Wal::exists(&disk, &config.wal_dir).map_err(|error| named(error.to_string()))?;
        if !has_log {
            return Err(format!(
                "{}: not a member's data directory: it has no member/wal (a log in another directory can be symlinked there)",
                disk.shown().display()
            ));
        }
        if entries == Entries::All {
            commit_all(&mut disk, &config.wal_dir).map_err(named)?;
        }
        let reader = disk.reader();
        let node = Node::open(&mut disk, reader, config, Time::default())
            .map_err(|error| named(error.to_string()))?;
        let mut member = OfflineMember {
            host: Host::new(node, disk),
            answers: Answers::default(),
            now: Time::default(),
            place,
        };
        member.settle().map_err(named)?;
        Ok(member)
    }

    pub fn node(&self) -> &Node<LayeredReader> {
        self.host.node()
    }

    /// Runs turns until the next deadline is far away.
    fn settle(&mut self) -> Result<(), String> {
        loop {
            let next = self.host.turn(self.now, [], &mut self.answers);
            if let Some(reason) = self.answers.failed.take() {
                return Err(reason);
            }
            if next.since(self.now) > PAUSE_MS_MAX {
                return Ok(());
            }
            self.now = next.max(self.now + 1);
        }
    }

    /// # Errors
    /// The member refuses the call, or has stopped.
    pub fn ask(&mut self, method: Method, body: Bytes) -> Result<Bytes, String> {
        let token = Token(1);
        let call = Input::Call { token, method, body, by: Credentials::Server };
        self.host.turn(self.now, [call], &mut self.answers);
        loop {
            if let Some(result) = self.answers.replies.remove(&token.0) {
                return result.map_err(|error| error.to_string());
            }
            if let Some(reason) = self.answers.failed.take() {
                return Err(reason);
            }
            let next = self.host.turn(self.now, [], &mut self.answers);
            if next.since(self.now) > PAUSE_MS_MAX && self.answers.replies.is_empty() {
                return Err("this requires other members".to_owned());
            }
            self.now = next.max(self.now + 1).min(self.now + 1_000);
        }
    }

    /// Writes the state as a bbolt database. Returns its path.
    ///
    /// # Errors
    /// The disk is full, or the data is damaged.
    pub fn export(&mut self) -> Result<PathBuf, String> {
        let name = self.ask(Method::Export, Bytes::new())?;
        Ok(self.place.path(&FileName::new(String::from_utf8_lossy(&name))))
    }
}

/// Marks all entries of the log as committed.
fn commit_all(disk: &mut LayeredDisk, dir: &FileName) -> Result<(), String> {
    let text = |error: norn_storage::wal::WalError| error.to_string();
    let start = Wal::newest_snapshot(disk, dir).map_err(text)?;
    let start =
        start.map_or(WalPosition::default(), |s| WalPosition { index: s.index, term: s.term });
    let (mut wal, replay) =
        Wal::open(disk, dir.clone(), start, WalOptions::default()).map_err(text)?;
    let Some(state) = replay.state else { return Ok(()) };
    let commit = replay.entries.last().map_or(start.index, |entry| entry.index);
    let mut ops = Vec::new();
    let state = Some(WalState { commit: commit.max(state.commit), ..state });
    wal.append(&Save { state, sync: true, ..Save::default() }, &mut ops);
    ops.iter().try_for_each(|op| disk.execute(op)).map_err(|error| error.to_string())
}

/// The path of etcd's database. In a Norn data directory it holds a placeholder, which keeps etcd
/// from starting there.
pub const ETCD_DATABASE: &str = "member/snap/db";

/// Whether the directory was last used by etcd.
pub fn is_of_etcd(place: &Place) -> bool {
    let database = place.path(&FileName::new(ETCD_DATABASE));
    database.is_file()
        && !is_placeholder(&database)
        && !place.path(&FileName::new("member/rev")).exists()
}

/// Appends the remedy to an error from reading the member in `place`.
pub(crate) fn with_salvage_hint(reason: &str, place: &Place) -> String {
    if !place.path(&FileName::new("member")).is_dir() {
        return reason.to_owned();
    }
    format!(
        "{reason}. To recover what is readable in a damaged directory, run: nornutl salvage {} --output FILE",
        place.data_dir.display()
    )
}
