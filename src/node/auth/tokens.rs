//! Simple tokens: sixteen letters chosen by the member that received the request, a dot, and a log
//! index. Every member learns the token from the entry after that index. Tokens are kept in memory
//! and lost on restart.

use std::collections::BTreeMap;

use norn_raft::Index;
use serde::{Deserialize, Serialize};

use crate::Time;

/// Maximum number of live tokens of all users. Further ones are refused until some expire. Each
/// costs 0.1 s of CPU for bcrypt, so legitimate clients cannot reach this within a token's TTL.
const TOKENS_MAX: usize = 100_000;

#[derive(Debug, Serialize, Deserialize)]
struct TokenInfo {
    user: String,
    expires_at: Time,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SimpleTokens {
    all: BTreeMap<String, TokenInfo>,
}

impl SimpleTokens {
    /// Adds a token. Returns false if there are too many.
    pub(super) fn add(&mut self, token: String, user: &str, now: Time, ttl_ms: u64) -> bool {
        if self.all.len() >= TOKENS_MAX {
            return false;
        }

        let other =
            self.all.insert(token, TokenInfo { user: user.to_owned(), expires_at: now + ttl_ms });
        assert!(other.is_none(), "two entries of the log give the same token: {user}, {other:?}");
        true
    }

    /// Returns the user of a token. Each use extends the token's TTL, on this member only.
    pub(super) fn user(&mut self, token: &str, now: Time, ttl_ms: u64) -> Option<&str> {
        let found = self.all.get_mut(token).filter(|found| now < found.expires_at)?;
        found.expires_at = now + ttl_ms;
        Some(&found.user)
    }

    /// Like [`user`](Self::user), without extending or checking the TTL.
    pub(crate) fn owner(&self, token: &str) -> Option<&str> {
        self.all.get(token).map(|found| found.user.as_str())
    }

    pub(super) fn revoke_user_tokens(&mut self, user: &str) {
        self.all.retain(|_, token| token.user != user);
    }

    pub(super) fn retain_users(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.all.retain(|_, token| is_kept(&token.user));
    }

    pub(super) fn remove_expired(&mut self, now: Time) {
        self.all.retain(|_, token| now < token.expires_at);
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }
}

/// Log index of the entry that issued a token: the index in the token plus one. A member does not
/// know the token until it has applied that entry.
pub(crate) fn log_index(token: &str) -> Option<Index> {
    let (_, before) = token.split_once('.')?;
    before.parse::<u64>().ok()?.checked_add(1).map(Index)
}
