//! A self-contained HTML page that shows a recording. `page/*.js` draws it from the rows built
//! here.

use std::collections::BTreeMap;

use norn_raft::MessageKind;
use serde::Serialize;

use crate::tracing::record::{Record, What};
use crate::tracing::recording::{Broken, Recording};
use crate::tracing::report::shorten;

const HTML: &str = include_str!("page.html");
const CSS: &str = include_str!("page.css");
const SCRIPTS: [&str; 3] =
    [include_str!("data.js"), include_str!("draw.js"), include_str!("page.js")];
/// Maximum length of texts, which are shown in a small box. `--trace` writes them in full.
const TEXT_CHARS_MAX: usize = 400;

pub struct Head {
    pub title: String,
    pub commit: String,
    pub replay: String,
}

/// Data for the scripts. Times are in microseconds. -1: none.
#[derive(Default, Serialize)]
struct Rows<'a> {
    title: &'a str,
    commit: &'a str,
    replay: &'a str,
    options: &'a str,
    hash: String,
    promise: &'a str,
    detail: &'a str,
    /// Calls that show the failure: client, time.
    calls: &'a [(usize, u64)],
    /// Watch that shows the failure: member, first revision, revision of the response.
    watch: Option<(usize, i64, i64)>,
    /// Time of the first message or call.
    begin: u64,
    end: u64,
    /// Number of machines that were ever members.
    nodes: usize,
    machines: usize,
    clients: usize,
    watchers: usize,
    kinds: Vec<&'static str>,
    messages: Vec<Message>,
    places: Vec<Place>,
    ops: Vec<Op>,
    /// Watch responses: time, watcher, node, revision, number of events, text.
    told: Vec<(u64, usize, usize, i64, usize, String)>,
    /// Watches: begin, end, watcher, node, first revision.
    streams: Vec<(u64, i64, usize, usize, i64)>,
    /// Cut links: begin, end, sender, receiver.
    cuts: Vec<(u64, i64, usize, usize)>,
    /// Pauses: begin, end, node.
    pauses: Vec<(u64, u64, usize)>,
    /// Other events: time, node, kind, text.
    marks: Vec<(u64, i64, &'static str, String)>,
}

/// State of a member: time, node, role, term, leader, commit index, applied index, revision.
type Place = (u64, usize, u8, u64, i64, u64, u64, i64);
/// A message: time sent, time arrived, kind, sender, receiver, term, index, number of entries, and
/// its fate (0: arrived, 1: lost, 2: link cut, 3: receiver not running, 4: in flight).
type Message = (u64, i64, u8, usize, usize, u64, u64, usize, u8);
/// An operation: call time, response time, client, node, outcome (0: done, 1: rejected, 2:
/// unknown), revision, request, response.
type Op = (u64, i64, usize, usize, u8, i64, String, String);

fn text(more: &str) -> String {
    let more = shorten(more);
    match more.char_indices().nth(TEXT_CHARS_MAX) {
        Some((at, _)) => format!("{}...", &more[..at]),
        None => more,
    }
}

pub fn draw(recording: &Recording, head: &Head) -> String {
    let rows = rows(recording, head);
    let json = serde_json::to_string(&rows).expect("numbers and text");
    // A closing tag in the data would end the script element. No other text can.
    let json = json.replace("</", "<\\/");
    let parts = [
        ("{{title}}", head.title.clone()),
        ("{{css}}", CSS.to_owned()),
        ("{{scripts}}", SCRIPTS.join("\n")),
        ("{{rows}}", json),
    ];
    let mut page = HTML.to_owned();
    for (name, part) in parts {
        page = page.replacen(name, &part, 1);
    }
    page
}

fn first_word(records: &[Record]) -> u64 {
    let speaks = |record: &&Record| matches!(record.what, What::Send { .. } | What::Ask { .. });
    records.iter().find(speaks).map_or(0, |record| record.at)
}

/// Number of machines that were ever members: the initial members, and those that joined later.
fn members(recording: &Recording) -> usize {
    let seen = recording.records.iter().filter_map(|record| match record.what {
        What::Start { node, .. } | What::Place { node, .. } => Some(node + 1),
        _ => None,
    });
    seen.max().unwrap_or_default().max(recording.nodes)
}

fn rows<'a>(recording: &'a Recording, head: &'a Head) -> Rows<'a> {
    let broken = recording.failure.as_ref();
    let mut rows = Rows {
        title: &head.title,
        commit: &head.commit,
        replay: &head.replay,
        options: &recording.options,
        hash: format!("{:016x}", recording.hash),
        promise: broken.map_or("", |broken: &Broken| &broken.promise),
        detail: broken.map_or("", |broken| &broken.detail),
        calls: broken.map_or(&[], |broken| &broken.calls),
        watch: broken.and_then(|broken| broken.watch),
        begin: first_word(&recording.records),
        end: recording.records.last().map_or(0, |record| record.at),
        nodes: members(recording),
        machines: recording.machines,
        clients: recording.clients,
        watchers: recording.watchers,
        kinds: MessageKind::ALL.iter().map(|kind| kind.name()).collect(),
        ..Rows::default()
    };
    let mut open = Open::default();
    for record in &recording.records {
        open.take(record, &mut rows);
    }
    rows
}

/// Messages, operations, streams and cuts that have not ended, with their indexes in the rows.
#[derive(Default)]
struct Open {
    messages: BTreeMap<u64, usize>,
    ops: BTreeMap<usize, usize>,
    streams: BTreeMap<usize, usize>,
    cuts: BTreeMap<(usize, usize), usize>,
    /// Index of each member, by its id.
    ids: BTreeMap<u64, usize>,
}

impl Open {
    fn take(&mut self, record: &Record, rows: &mut Rows<'_>) {
        let at = record.at;
        let ends = at.cast_signed();
        match record.what {
            What::Send { id, from, to, kind, term, index, entries, copies } => {
                let fate = if copies == 0 { 1 } else { 4 };
                self.messages.insert(id, rows.messages.len());
                rows.messages.push((at, -1, kind, from, to, term, index, entries, fate));
            }
            What::Drop { id, is_cut } => {
                if let Some(message) = self.messages.get(&id).map(|m| &mut rows.messages[*m]) {
                    message.8 = if is_cut { 2 } else { 3 };
                }
            }
            What::Arrive { id, .. } => self.arrives(id, at, rows),
            What::Place { node, place } => {
                self.ids.insert(place.id, node);
                let leader = self.ids.get(&place.leader).map_or(-1, |node| *node as i64);
                let (term, commit, applied) = (place.term, place.commit, place.applied);
                let role = place.role;
                let row = (at, node, role, term, leader, commit, applied, place.revision);
                rows.places.push(row);
            }
            What::Ask { op, client, node } => {
                self.ops.insert(op, rows.ops.len());
                let question = text(&record.more);
                rows.ops.push((at, -1, client, node, 2, 0, question, String::new()));
            }
            What::Answer { op, end, revision, .. } => {
                if let Some(op) = self.ops.remove(&op).map(|op| &mut rows.ops[op]) {
                    (op.1, op.4, op.5, op.7) = (ends, end as u8, revision, text(&record.more));
                }
            }
            What::Watch { watcher, node, start } => {
                self.streams.insert(watcher, rows.streams.len());
                rows.streams.push((at, -1, watcher, node, start));
            }
            What::Unwatch { watcher } => {
                if let Some(stream) = self.streams.remove(&watcher) {
                    rows.streams[stream].1 = ends;
                }
            }
            What::Told { watcher, node, revision, events } => {
                rows.told.push((at, watcher, node, revision, events, text(&record.more)));
            }
            What::Cut { from, to } => {
                self.cuts.entry((from, to)).or_insert(rows.cuts.len());
                rows.cuts.push((at, -1, from, to));
            }
            What::Mend => {
                let open = std::mem::take(&mut self.cuts);
                open.values().for_each(|cut| rows.cuts[*cut].1 = ends);
                rows.cuts.retain(|cut| cut.1 != -1);
                rows.marks.push((at, -1, "mend", String::new()));
            }
            What::Pause { node, for_us } => rows.pauses.push((at, at + for_us, node)),
            What::Data { .. } => {}
            _ => self.mark(record, rows),
        }
    }

    /// Marks a message as arrived. The arrival of a second copy gets its own row.
    fn arrives(&self, id: u64, at: u64, rows: &mut Rows<'_>) {
        let Some(message) = self.messages.get(&id).map(|m| &mut rows.messages[*m]) else { return };
        let mut copy = *message;
        (copy.1, copy.8) = (at.cast_signed(), 0);
        if message.1 < 0 {
            *message = copy;
        } else {
            rows.messages.push(copy);
        }
    }

    fn mark(&self, record: &Record, rows: &mut Rows<'_>) {
        let (node, kind) = match record.what {
            What::Start { node, .. } => (Some(node), "start"),
            What::StartCut { node } => (Some(node), "start cut short"),
            What::Crash { node, power: true } => (Some(node), "power off"),
            What::Crash { node, .. } => (Some(node), "killed"),
            What::End { node } => (Some(node), "ended"),
            What::Failed { node } => (Some(node), "failed"),
            What::Fault { node, .. } => (node, "fault"),
            What::Heal => (None, "heal"),
            What::Snapshot { node, .. } => (Some(node), "snapshot"),
            What::Served { node } => (Some(node), "served"),
            What::Hash { node, .. } => (Some(node), "hash"),
            What::Leader { node } => (Some(node), "leader"),
            What::Operate { node } => (Some(node), "operator"),
            What::Retire { node } => (Some(node), "retired"),
            What::Log { node } => (Some(node), "log"),
            _ => return,
        };
        let more = match record.what {
            What::Fault { kind, .. } => format!("{}: {}", kind.name(), record.more),
            What::Start { life, .. } => format!("incarnation {life}"),
            What::Snapshot { index, .. } => format!("index {index}"),
            What::Hash { hash, .. } => format!("{hash:08x}"),
            _ => text(&record.more),
        };
        rows.marks.push((record.at, node.map_or(-1, |node| node as i64), kind, more));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planning::options::Options;
    use crate::tracing::record::Place;

    #[test]
    fn a_member_that_joined_later_is_on_the_page() {
        let options = Options::watched(7, 3);
        let place = Place::default();
        let joined = Record { at: 1, what: What::Place { node: 4, place }, more: String::new() };
        let recording = Recording::new(&options, 0, None, vec![joined]);
        assert_eq!(members(&recording), 5);
        assert_eq!(members(&Recording { records: vec![], ..recording }), 3);
    }
}
