//! Finds the log entry that a response belongs to.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use norn_node::Error;
use norn_proto::etcdserverpb as pb;
use pb::downgrade_request::DowngradeAction;

use super::allowances::Allowances;
use super::key_limit;
use super::{Call, Closest, Exchange, Explanation, Outcome, Path, ResponseCheck, Token, is_jwt};
use crate::checkers::model::state::{ModelState, User};
use crate::checkers::model::validation::minor_version;
use crate::workload::rpc::{Request, Response};

/// Results of bcrypt, which is slow on purpose.
#[derive(Default)]
pub(super) struct Passwords(BTreeMap<(String, Vec<u8>), bool>);

impl Passwords {
    /// Whether `hash` is that of `password`. The result is cached.
    fn matches(&mut self, password: &str, hash: &[u8]) -> bool {
        #[cfg(not(target_family = "wasm"))]
        let verify = || bcrypt::verify(password, &String::from_utf8_lossy(hash)).unwrap_or(false);
        #[cfg(target_family = "wasm")]
        let verify = || unreachable!("only servers hash passwords, and the playground has none");
        *self.0.entry((password.to_owned(), hash.to_vec())).or_insert_with(verify)
    }

    /// Like `matches`, for a hash in base64, as the log has it.
    fn matches_logged(&mut self, password: &str, hash: &str) -> bool {
        BASE64_STANDARD.decode(hash).is_ok_and(|hash| self.matches(password, &hash))
    }
}

impl ResponseCheck {
    /// Explains the outcome of a request that normally goes through the log. Succeeds without an
    /// entry if the member may have responded like this instead of proposing the request. Otherwise
    /// an entry must have this request and this outcome; that entry is claimed, and the token of a
    /// login is remembered. `users` are those whom the member may have taken the caller for.
    pub(super) fn find_entry(
        &mut self,
        call: &Call<'_>,
        users: &BTreeSet<String>,
        actual: &Outcome,
    ) -> Explanation {
        let Call { exchange, model, .. } = *call;
        let mut states = model.table_changes(exchange.first_local_index());
        if states.any(|state| self.needs_no_entry(call, &state, actual)) {
            return Ok(Allowances::default());
        }

        let mut fitting = Vec::new();
        let mut used = Allowances::default();
        let mut closest = None;
        for (&index, logged) in model.requests.range(exchange.newest + 1..) {
            let state = model.state(index);
            let is_own_user = users.contains(&logged.user) || !has_user(&logged.request);
            if !is_own_user || !self.is_logged_as(&state, exchange, &logged.request) {
                continue;
            }

            match self.compare(call, &state, actual, &logged.result) {
                Ok(allowances) => {
                    if self.learn_token(&state, exchange, actual) {
                        fitting.push(index);
                        used = allowances;
                    }
                }
                Err(difference) => {
                    let expected = logged.result.clone();
                    closest = Some(Box::new(Closest { index, expected, difference }));
                }
            }
        }

        let is_explained = match (&exchange.request, actual) {
            // A failed grant does not tell which ID its member had drawn, so any fitting entry will
            // do, and none is claimed.
            (Request::LeaseGrant(grant), Err(_)) if grant.id == 0 => !fitting.is_empty(),
            _ => self.claim(&fitting, &mut BTreeSet::new()),
        };
        if is_explained { Ok(used) } else { Err(closest) }
    }

    /// Assigns one of the entries to a response. Equal requests may fit the same entries, so an
    /// earlier response may have to move to another: an augmenting path in a bipartite matching.
    /// Returns whether an entry was found. `visited` collects the entries that this search has
    /// tried to free.
    fn claim(&mut self, fitting: &[u64], visited: &mut BTreeSet<u64>) -> bool {
        let free = fitting.iter().find(|index| !self.claimed.contains_key(index));
        let found = free.or_else(|| {
            fitting.iter().find(|index| {
                visited.insert(**index) && self.claim(&self.claimed[index].clone(), visited)
            })
        });
        found.map(|index| self.claimed.insert(*index, fitting.to_vec())).is_some()
    }

    /// Whether a member in this state may respond like this instead of proposing the request.
    fn needs_no_entry(
        &mut self,
        call: &Call<'_>,
        state: &ModelState<'_>,
        actual: &Outcome,
    ) -> bool {
        let exchange = call.exchange;
        let request = &exchange.request;
        let tables = state.tables;
        let is_server = exchange.path != Path::Node;
        let is_current = state.index >= state.model.state_change_at(exchange.newest);

        let error = match request {
            Request::Downgrade(downgrade) if downgrade.action == DowngradeAction::Cancel as i32 => {
                // A server reports success, whatever has happened.
                if is_server {
                    let expected = Ok(state.with_header(tables.downgrade_response()));
                    return self.compare(call, state, actual, &expected).is_ok();
                }
                (is_current && tables.downgrade.is_none()).then_some(Error::NoInflightDowngrade)
            }
            Request::Downgrade(_) => {
                state.read(request, &User::default()).err().filter(|_| is_current)
            }
            // A request over a key limit is not proposed. The member checks its permissions first,
            // and so may return that error without an entry.
            Request::Put(_) | Request::Txn(_)
                if key_limit::may_be_exceeded(&self.deployment, call) =>
            {
                let user = self.identify(state, exchange);
                user.and_then(|user| state.check_permissions(request, &user)).err()
            }
            Request::MemberPromote(promote) => match tables.members.get(&promote.id) {
                None => Some(Error::MemberNotFound),
                Some(member) => (!member.is_learner).then_some(Error::MemberNotLearner),
            },
            Request::Authenticate(login) if is_server && is_current => {
                match tables.passwords.get(&login.name) {
                    _ if !tables.auth.is_enabled => Some(Error::NotEnabledAuth),
                    None if tables.auth.users.contains_key(&login.name) => {
                        Some(Error::NoPasswordUser)
                    }
                    Some(hash) if self.passwords.matches(&login.password, hash) => None,
                    _ => Some(Error::AuthFailed),
                }
            }
            _ => None,
        };

        error.is_some() && actual.as_ref().err() == error.as_ref()
    }

    /// Whether a member turns the client's request into this one. No password reaches the log.
    fn is_logged_as(
        &mut self,
        state: &ModelState<'_>,
        exchange: &Exchange,
        logged: &Request,
    ) -> bool {
        let sorted = |urls: &[String]| urls.iter().cloned().collect::<BTreeSet<_>>();
        let is_server = exchange.path != Path::Node;

        match (&exchange.request, logged) {
            (Request::LeaseGrant(sent), Request::LeaseGrant(logged)) => {
                // ID 0 asks the member to choose an ID.
                let is_id = if sent.id == 0 { logged.id > 0 } else { logged.id == sent.id };
                is_id && (logged.ttl == sent.ttl || self.is_raised_ttl(logged.ttl, sent.ttl))
            }
            (Request::MemberAdd(sent), Request::MemberAdd(logged)) => {
                (sent.is_learner, sorted(&sent.peer_ur_ls))
                    == (logged.is_learner, sorted(&logged.peer_ur_ls))
            }
            (Request::Downgrade(sent), Request::Downgrade(logged)) => {
                let is_cancel = logged.action == DowngradeAction::Cancel as i32;
                sent.action == logged.action
                    && (is_cancel || minor_version(&sent.version) == minor_version(&logged.version))
            }
            (Request::UserAdd(sent), Request::UserAdd(logged)) if is_server => {
                if (&sent.name, sent.options) != (&logged.name, logged.options) {
                    return false;
                }
                if sent.options.unwrap_or_default().no_password {
                    return true;
                }

                logged.password.is_empty()
                    && self.passwords.matches_logged(&sent.password, &logged.hashed_password)
            }
            (Request::UserChangePassword(sent), Request::UserChangePassword(logged))
                if is_server && !sent.password.is_empty() =>
            {
                sent.name == logged.name
                    && logged.password.is_empty()
                    && self.passwords.matches_logged(&sent.password, &logged.hashed_password)
            }
            (Request::Authenticate(sent), Request::Authenticate(logged)) if is_server => {
                // If the user was deleted or authentication was disabled meanwhile, the password is
                // not compared: the entry fits, and its result is an error.
                let tables = state.tables;
                let hash = tables.passwords.get(&logged.name).filter(|_| tables.auth.is_enabled);

                sent.name == logged.name
                    && logged.password.is_empty()
                    && hash.is_none_or(|hash| self.passwords.matches(&sent.password, hash))
            }
            (sent, logged) => sent == logged,
        }
    }

    /// Remembers the token of a successful login, if the entry at `state` has issued it. Returns
    /// false if another entry has, and true for every other outcome.
    fn learn_token(
        &mut self,
        state: &ModelState<'_>,
        exchange: &Exchange,
        actual: &Outcome,
    ) -> bool {
        let Request::Authenticate(login) = &exchange.request else { return true };
        let Ok(Response::Authenticate(response)) = actual else { return true };

        // A server logs in again if the users have changed meanwhile, which leaves two entries. The
        // token's auth revision or log index tells which of them issued it.
        let is_own = if is_jwt(&response.token) {
            jwt_revision(&response.token) == Some(state.tables.auth.revision)
        } else {
            response.token.ends_with(&format!(".{}", state.index - 1))
        };

        if is_own {
            let token = Token {
                user: login.name.clone(),
                issued: state.index,
                requested_us: exchange.sent_us,
                used_us: BTreeMap::new(),
            };
            self.tokens.insert(response.token.clone(), token);
        }
        is_own
    }
}

fn jwt_revision(token: &str) -> Option<u64> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    serde_json::from_slice::<serde_json::Value>(&claims).ok()?["revision"].as_u64()
}

/// Whether the entry of this request names the user who sent it.
fn has_user(request: &Request) -> bool {
    !request.is_membership_change() && !matches!(request, Request::Downgrade(_))
}
