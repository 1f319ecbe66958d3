//! The journal, from which a server writes its audit log, names exactly the changes of each entry.

use norn_harness::failure::{CheckResult, Failure};
use norn_node::{AppliedCommand, Host, JournalEvent, KeyChange};
use norn_proto::mvccpb::KeyValue;

use super::World;
use crate::checkers::model::Model;

const INVARIANT: &str = "The journal names exactly the changes of an entry.";

/// What an entry has done to the keys.
#[derive(Debug, Default, PartialEq, Eq)]
struct Changes<'a> {
    revision: i64,
    put_keys: Vec<&'a [u8]>,
    deleted_count: i64,
}

impl World {
    /// Takes a member's journal. Call it once the model has applied the entries of the turn.
    pub(super) fn check_journal(&mut self, node: usize) -> CheckResult {
        let member = &mut self.members[node];
        let Some(host) = member.host.take_if(|_| self.options.has_journal()) else { return Ok(()) };

        let (mut running, disk) = host.into_parts();
        let events = running.take_journal();
        let has_failed = running.has_failed();
        member.host = Some(Host::new(running, disk));

        // A member that has failed may have left its last entry incomplete.
        if has_failed || self.raft.lost_at.is_some() {
            return Ok(());
        }

        for event in &events {
            let JournalEvent::Applied(applied) = event else { continue };
            let Some(expected) = changes_in_model(&self.raft.model, applied.index) else {
                continue;
            };

            let actual = changes_in_journal(applied);
            if actual != expected {
                let index = applied.index;
                let detail = format!("n{}, entry {index}: {actual:?}, not {expected:?}", node + 1);
                return Err(Failure::new(INVARIANT, detail));
            }
        }
        Ok(())
    }
}

fn changes_in_journal(applied: &AppliedCommand) -> Changes<'_> {
    let mut changes = Changes { revision: applied.revision, ..Changes::default() };

    for change in &applied.changes {
        match change {
            KeyChange::Put { key, .. } => changes.put_keys.push(key),
            KeyChange::Delete { deleted, .. } => changes.deleted_count += deleted,
        }
    }
    changes
}

/// `None` if the model has not applied the entry.
fn changes_in_model(model: &Model, index: u64) -> Option<Changes<'_>> {
    let (before, _) = *model.at_index.get(&(index - 1))?;
    let (revision, _) = *model.at_index.get(&index)?;
    let events = model.events.get(&revision).filter(|_| revision > before);

    // The model records a deletion as a key of version 0.
    let (deletions, puts): (Vec<&KeyValue>, Vec<&KeyValue>) =
        events.into_iter().flatten().partition(|kv| kv.version == 0);

    Some(Changes {
        revision,
        put_keys: puts.into_iter().map(|kv| &kv.key[..]).collect(),
        deleted_count: deletions.len() as i64,
    })
}
