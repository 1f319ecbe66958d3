//! What a client does with a response, and whether that response is right.

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::CallOutcome;
use norn_replica::Bytes;
use norn_replica::member::{
    BACKUP_HEADER, ClientSession, Refusal, Reply, Request, Response, Saved, Seen, SnapshotId,
};

use super::clients::{Call, Purpose};
use super::machines::Token;
use super::{Event, World};
use crate::model::RESTORABLE;
use crate::plan::HEARTBEAT_US;
use crate::subject::{ENCODABLE, Kind};

const NO_REFUSAL: &str = "A request is refused only for a reason that holds.";
const SERVES_OLD_CLIENTS: &str = "The new version takes every request of an old client.";
const READS_RESULTS: &str = "Old and new clients can read the results of both versions.";

const NAMES_HINT: &str = "Requests and results are matched by the names of their variants and \
                          fields. Keep those that the other version uses, and add new variants.";

impl World<'_> {
    pub(super) fn on_response(&mut self, token: Token, response: Response) -> CheckResult {
        let Call { client, began_us, earlier, .. } = self.clients.calls[token.call];

        let is_of_earlier_request = earlier.is_some_and(|(attempts, _)| token.attempt <= attempts);
        if is_of_earlier_request || !self.clients.open_calls.contains(&token.call) {
            return Ok(());
        }

        let calls = vec![(client, self.scaled(began_us))];
        let Response { position, result } = response;

        let checked = match result {
            Ok(reply) => self.on_reply(token, position, reply),
            Err(refusal) => self.on_refusal(token, position, refusal),
        };
        checked.map_err(|failure| failure.with_calls(calls))
    }

    fn on_reply(&mut self, token: Token, position: u64, reply: Reply) -> CheckResult {
        let call = &self.clients.calls[token.call];

        match (call.request.clone(), reply) {
            (Request::Write(write), Reply::Value(value)) => {
                self.model.check_output(&write, &call.shown, &value)?;

                let output = self.read(call, Kind::Output, &value)?;
                self.end_call(token.call, CallOutcome::Done, position, &output);
            }
            (Request::Query(query) | Request::Wait(query, _), Reply::Value(value)) => {
                self.model.check_answer((&query, &call.shown), &value, position, token.position)?;
                self.on_answer(token, position, query, value)?;
            }
            (Request::Wait(..), Reply::Unchanged) => self.schedule(0, Event::Retry(token)),
            (Request::Change(change), Reply::Changed(group)) => {
                self.end_call(token.call, CallOutcome::Done, position, "()");
                self.on_changed(change, group)?;
            }
            (Request::Snapshot, Reply::Snapshot(id)) => self.on_piece(token, id, 0, &[])?,
            (Request::ReadSnapshot(id, offset), Reply::Value(piece)) => {
                self.on_piece(token, id, offset, &piece)?;
            }
            (_, other) => return Err(Failure::new(NO_REFUSAL, format!("the result is {other:?}"))),
        }
        Ok(())
    }

    /// The printed form of a result, as the call's client decodes it.
    fn read(&self, call: &Call, kind: Kind, value: &[u8]) -> Result<String, Failure> {
        self.releases.subjects[call.release].show(kind, value).map_err(|error| {
            let (shown, version) = (&call.shown, self.releases.version(call.release));
            let detail = format!("Version {version} cannot read the result of {shown}: {error}");

            Failure::new(READS_RESULTS, format!("{detail}\n{NAMES_HINT}"))
        })
    }

    fn on_answer(
        &mut self,
        token: Token,
        position: u64,
        query: Bytes,
        value: Bytes,
    ) -> CheckResult {
        let answer = self.read(&self.clients.calls[token.call], Kind::Answer, &value)?;
        let call = &mut self.clients.calls[token.call];

        if let (Purpose::Wait(known), Request::Query(_)) = (&mut call.purpose, &call.request) {
            let seen = Seen::new(position, &value);

            *known = value;
            self.continue_call(token, Request::Wait(query, seen));
        } else {
            self.end_call(token.call, CallOutcome::Done, position, &answer);
        }
        Ok(())
    }

    fn on_piece(&mut self, token: Token, id: SnapshotId, offset: u64, piece: &[u8]) -> CheckResult {
        let purpose = &mut self.clients.calls[token.call].purpose;
        let Purpose::Backup { oldest_position, content } = purpose else {
            unreachable!("only a backup asks for a snapshot");
        };

        content.truncate(offset as usize);
        content.extend(piece);

        let end = content.len() as u64;
        if end < id.bytes {
            self.continue_call(token, Request::ReadSnapshot(id, end));
            return Ok(());
        }

        let (backup, oldest_position) = ([BACKUP_HEADER, content].concat(), *oldest_position);
        let program = &self.releases.programs[self.releases.newest()];

        let saved =
            self.check_saved(Saved::from_backup(program, backup.into()), oldest_position)?;
        self.end_call(token.call, CallOutcome::Done, saved.position(), "saved");
        Ok(())
    }

    fn on_refusal(&mut self, token: Token, position: u64, refusal: Refusal) -> CheckResult {
        let Call { ref request, attempts, .. } = self.clients.calls[token.call];
        let may_forget = !self.plan.remembers_all_clients();

        match (request.clone(), &refusal) {
            (Request::Write(write), _)
                if ClientSession::may_begin_again(&refusal, attempts) && may_forget =>
            {
                self.model.rule_out(&write)?;
                self.begin_again(token.call, write.command);
            }
            (_, Refusal::Forgotten) if may_forget => {}
            (request, Refusal::Undecodable(_)) => {
                self.check_is_unknown(token, &request, &refusal)?;
            }
            (_, Refusal::SnapshotReplaced) => {
                self.continue_call(token, Request::Snapshot);
                return Ok(());
            }
            _ if may_pass(&refusal) => {
                self.schedule(HEARTBEAT_US, Event::Retry(token));
                return Ok(());
            }
            // The member has caught the panic, so the model must repeat it for the report.
            (Request::Query(query) | Request::Wait(query, _), Refusal::QueryPanicked) => {
                self.model.compare_answer(&query, &[], position)?;
                return Err(Failure::new(NO_REFUSAL, "a query has panicked in one of two runs"));
            }
            (_, Refusal::Unencodable(error)) => return Err(Failure::new(ENCODABLE, error)),
            (_, Refusal::Unsavable(error)) => return Err(Failure::new(RESTORABLE, error)),
            _ => return Err(Failure::new(NO_REFUSAL, format!("the result is {refusal:?}"))),
        }

        self.end_call(token.call, CallOutcome::Unknown, position, &refusal.to_string());
        Ok(())
    }

    /// Only the old version may refuse a request, and only one that it does not know.
    fn check_is_unknown(
        &mut self,
        token: Token,
        request: &Request,
        refusal: &Refusal,
    ) -> CheckResult {
        let Call { release, ref shown, .. } = self.clients.calls[token.call];

        let (kind, value) = match request {
            Request::Write(write) => (Kind::Command, &write.command),
            Request::Query(query) | Request::Wait(query, _) => (Kind::Query, query),
            _ => unreachable!("no other request has a value of the service"),
        };
        let is_unknown_to =
            |release: usize| self.releases.subjects[release].show(kind, value).is_err();

        if release == 0 && is_unknown_to(self.releases.newest()) {
            let detail = format!("{shown} is refused: {refusal}\n{NAMES_HINT}");
            return Err(Failure::new(SERVES_OLD_CLIENTS, detail));
        }
        if !is_unknown_to(0) {
            return Err(Failure::new(NO_REFUSAL, format!("{shown} is refused: {refusal}")));
        }

        if let Request::Write(write) = request { self.model.rule_out(write) } else { Ok(()) }
    }
}

/// Whether the reason of a refusal ends with the faults.
fn may_pass(refusal: &Refusal) -> bool {
    refusal.is_temporary()
        || matches!(refusal, Refusal::WouldLoseQuorum { .. } | Refusal::AddressInUse(_))
}
