//! A self-contained HTML page that shows a recording. `page/*.js` draws it from the rows built
//! here.

use std::collections::BTreeMap;

use norn_raft::MessageKind;
use serde::Serialize;

use crate::record::{EventKind, TraceRecord};
use crate::recording::{RecordedFailure, Recording};
use crate::report::collapse_padding;

const HTML: &str = include_str!("page.html");
const CSS: &str = include_str!("page.css");
const SCRIPTS: [&str; 3] =
    [include_str!("data.js"), include_str!("draw.js"), include_str!("page.js")];
/// Maximum length of texts, which are shown in a small box. `--trace` writes them in full.
const TEXT_CHARS_MAX: usize = 400;

pub struct PageHeader {
    pub title: String,
    pub commit: String,
    pub replay: String,
}

/// Data for the scripts. Times are in microseconds. -1: none.
#[derive(Default, Serialize)]
struct PageData<'a> {
    title: &'a str,
    commit: &'a str,
    replay: &'a str,
    options: &'a str,
    hash: String,
    invariant: &'a str,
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
    messages: Vec<MessageRow>,
    places: Vec<StatusRow>,
    ops: Vec<OpRow>,
    /// Watch responses: time, watcher, node, revision, number of events, text.
    delivered: Vec<(u64, usize, usize, i64, usize, String)>,
    /// Watches: begin, end, watcher, node, first revision.
    streams: Vec<(u64, i64, usize, usize, i64)>,
    /// Cut links: begin, end, sender, receiver.
    cuts: Vec<(u64, i64, usize, usize)>,
    /// Pauses: begin, end, node.
    pauses: Vec<(u64, u64, usize)>,
    /// Other events: time, node, kind, text.
    marks: Vec<(u64, i64, &'static str, String)>,
    /// The events that have led to the failure: time, text, and for a message its row.
    causes: Vec<(u64, String, Option<usize>)>,
}

/// State of a member: time, node, role, term, leader, commit index, applied index, revision.
type StatusRow = (u64, usize, u8, u64, i64, u64, u64, i64);
/// A message: time sent, time arrived, kind, sender, receiver, term, index, number of entries, and
/// its fate (0: arrived, 1: lost, 2: link cut, 3: receiver not running, 4: in flight).
type MessageRow = (u64, i64, u8, usize, usize, u64, u64, usize, u8);
/// An operation: call time, response time, client, node, outcome (0: done, 1: rejected, 2:
/// unknown), revision, request, response.
type OpRow = (u64, i64, usize, usize, u8, i64, String, String);

fn truncate_detail(detail: &str) -> String {
    let detail = collapse_padding(detail);
    match detail.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &detail[..end]),
        None => detail,
    }
}

pub fn render(recording: &Recording, head: &PageHeader) -> String {
    let rows = page_data(recording, head);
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

fn first_traffic_time(records: &[TraceRecord]) -> u64 {
    let is_traffic = |record: &&TraceRecord| {
        matches!(record.what, EventKind::Send { .. } | EventKind::Ask { .. })
    };
    records.iter().find(is_traffic).map_or(0, |record| record.at)
}

/// Number of machines that were ever members: the initial members, and those that joined later.
fn member_count(recording: &Recording) -> usize {
    let seen = recording.records.iter().filter_map(|record| match record.what {
        EventKind::Start { node, .. } | EventKind::Place { node, .. } => Some(node + 1),
        _ => None,
    });
    seen.max().unwrap_or_default().max(recording.setup.nodes)
}

fn page_data<'a>(recording: &'a Recording, head: &'a PageHeader) -> PageData<'a> {
    let failure = recording.failure.as_ref();
    let mut rows = PageData {
        title: &head.title,
        commit: &head.commit,
        replay: &head.replay,
        options: &recording.setup.options,
        hash: format!("{:016x}", recording.hash),
        invariant: failure.map_or("", |failure: &RecordedFailure| &failure.invariant),
        detail: failure.map_or("", |failure| &failure.detail),
        calls: failure.map_or(&[], |failure| &failure.calls),
        watch: failure.and_then(|failure| failure.watch),
        begin: first_traffic_time(&recording.records),
        end: recording.records.last().map_or(0, |record| record.at),
        nodes: member_count(recording),
        machines: recording.setup.machines,
        clients: recording.setup.clients,
        watchers: recording.setup.watchers,
        kinds: MessageKind::ALL.iter().map(|kind| kind.name()).collect(),
        ..PageData::default()
    };

    let mut open = OpenIntervals::default();
    let causes = crate::causes::find(recording);

    for (position, record) in recording.records.iter().enumerate() {
        if causes.contains(&position) {
            let message =
                matches!(record.what, EventKind::Send { .. }).then_some(rows.messages.len());
            let text = collapse_padding(&format!("{} {}", record.what, record.more));
            rows.causes.push((record.at, text, message));
        }

        open.add_record(record, &mut rows);
    }
    rows
}

/// Messages, operations, streams and cuts that have not ended, with their indexes in the rows.
#[derive(Default)]
struct OpenIntervals {
    messages: BTreeMap<u64, usize>,
    ops: BTreeMap<usize, usize>,
    streams: BTreeMap<usize, usize>,
    cuts: BTreeMap<(usize, usize), usize>,
    /// Index of each member, by its id.
    ids: BTreeMap<u64, usize>,
}

impl OpenIntervals {
    fn add_record(&mut self, record: &TraceRecord, rows: &mut PageData<'_>) {
        let at = record.at;
        let end_us = at.cast_signed();

        match record.what {
            EventKind::Send { id, from, to, kind, term, index, entries, copies } => {
                let fate = if copies == 0 { 1 } else { 4 };
                self.messages.insert(id, rows.messages.len());
                rows.messages.push((at, -1, kind, from, to, term, index, entries, fate));
            }
            EventKind::Drop { id, is_cut } => {
                if let Some(message) = self.messages.get(&id).map(|row| &mut rows.messages[*row]) {
                    message.8 = if is_cut { 2 } else { 3 };
                }
            }
            EventKind::Arrive { id, .. } => self.mark_arrived(id, at, rows),
            EventKind::Place { node, place } => {
                self.ids.insert(place.id, node);
                let leader = self.ids.get(&place.leader).map_or(-1, |node| *node as i64);

                let row = (
                    at,
                    node,
                    place.role,
                    place.term,
                    leader,
                    place.commit,
                    place.applied,
                    place.revision,
                );
                rows.places.push(row);
            }
            EventKind::Ask { op, client, node } => {
                self.ops.insert(op, rows.ops.len());
                let request = truncate_detail(&record.more);
                rows.ops.push((at, -1, client, node, 2, 0, request, String::new()));
            }
            EventKind::Answer { op, end, revision, .. } => {
                if let Some(index) = self.ops.remove(&op) {
                    let (_, response_time, _, _, outcome, row_revision, _, response) =
                        &mut rows.ops[index];
                    *response_time = end_us;
                    *outcome = end as u8;
                    *row_revision = revision;
                    *response = truncate_detail(&record.more);
                }
            }
            EventKind::Watch { watcher, node, start } => {
                self.streams.insert(watcher, rows.streams.len());
                rows.streams.push((at, -1, watcher, node, start));
            }
            EventKind::Unwatch { watcher } => {
                if let Some(stream) = self.streams.remove(&watcher) {
                    rows.streams[stream].1 = end_us;
                }
            }
            EventKind::Told { watcher, node, revision, events } => {
                let text = truncate_detail(&record.more);
                rows.delivered.push((at, watcher, node, revision, events, text));
            }
            EventKind::Cut { from, to } => {
                self.cuts.entry((from, to)).or_insert(rows.cuts.len());
                rows.cuts.push((at, -1, from, to));
            }
            EventKind::Mend => {
                for cut in std::mem::take(&mut self.cuts).into_values() {
                    rows.cuts[cut].1 = end_us;
                }
                rows.cuts.retain(|cut| cut.1 != -1);

                rows.marks.push((at, -1, "reconnect", String::new()));
            }
            EventKind::Pause { node, for_us } => rows.pauses.push((at, at + for_us, node)),
            EventKind::Data { .. } => {}
            _ => self.add_marker(record, rows),
        }
    }

    /// Marks a message as arrived. The arrival of a second copy gets its own row.
    fn mark_arrived(&self, id: u64, at: u64, rows: &mut PageData<'_>) {
        let Some(message) = self.messages.get(&id).map(|row| &mut rows.messages[*row]) else {
            return;
        };

        let mut arrived = *message;
        arrived.1 = at.cast_signed();
        arrived.8 = 0;

        if message.1 < 0 {
            *message = arrived;
        } else {
            rows.messages.push(arrived);
        }
    }

    fn add_marker(&self, record: &TraceRecord, rows: &mut PageData<'_>) {
        let (node, kind) = match record.what {
            EventKind::Start { node, .. } => (Some(node), "start"),
            EventKind::StartCut { node } => (Some(node), "start aborted"),
            EventKind::Crash { node, power: true } => (Some(node), "power off"),
            EventKind::Crash { node, .. } => (Some(node), "killed"),
            EventKind::End { node } => (Some(node), "ended"),
            EventKind::Failed { node } => (Some(node), "failed"),
            EventKind::Fault { node, .. } => (node, "fault"),
            EventKind::Heal => (None, "heal"),
            EventKind::Snapshot { node, .. } => (Some(node), "snapshot"),
            EventKind::Served { node } => (Some(node), "served"),
            EventKind::Hash { node, .. } => (Some(node), "hash"),
            EventKind::Leader { node } => (Some(node), "leader"),
            EventKind::Operate { node } => (Some(node), "operator"),
            EventKind::Retire { node } => (Some(node), "retired"),
            EventKind::Log { node } => (Some(node), "log"),
            EventKind::Step => (None, "step"),
            EventKind::Violation { node } => (Some(node), "violation"),
            _ => return,
        };

        let detail = match record.what {
            EventKind::Fault { kind, .. } => format!("{}: {}", kind.name(), record.more),
            EventKind::Start { life, .. } => format!("incarnation {life}"),
            EventKind::Snapshot { index, .. } => format!("index {index}"),
            EventKind::Hash { hash, .. } => format!("{hash:08x}"),
            _ => truncate_detail(&record.more),
        };

        rows.marks.push((record.at, node.map_or(-1, |node| node as i64), kind, detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::NodeStatus;
    use crate::recording::Setup;

    #[test]
    fn page_includes_members_that_joined_later() {
        let setup = Setup { nodes: 3, ..Setup::default() };
        let place = NodeStatus::default();
        let joined =
            TraceRecord { at: 1, what: EventKind::Place { node: 4, place }, more: String::new() };
        let recording = Recording::new(setup, 0, None, vec![joined]);
        assert_eq!(member_count(&recording), 5);
        assert_eq!(member_count(&Recording { records: vec![], ..recording }), 3);
    }
}
