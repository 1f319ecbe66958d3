//! Simple tokens. Each has sixteen letters from the member that was asked, a dot, and a log index.
//! The entry behind that index tells every member of the token. Tokens live in memory, and are gone
//! after a restart.

use std::collections::BTreeMap;

use norn_raft::Index;

use crate::Time;

/// Tokens that may be alive, of all users. Further ones are refused until some have run out. Each
/// takes a tenth of a second of a processor, so honest clients cannot get as many within the life
/// of a token.
const TOKENS_MAX: usize = 100_000;

#[derive(Debug)]
struct Token {
    user: String,
    ends_at: Time,
}

#[derive(Debug, Default)]
pub(crate) struct Tokens {
    all: BTreeMap<String, Token>,
}

impl Tokens {
    pub(super) fn add(&mut self, token: String, user: &str, now: Time, ttl_ms: u64) -> bool {
        if self.all.len() >= TOKENS_MAX {
            return false;
        }
        let other = self.all.insert(token, Token { user: user.to_owned(), ends_at: now + ttl_ms });
        assert!(other.is_none(), "two entries of the log give the same token: {user}, {other:?}");
        true
    }

    /// The user of a token. Each use prolongs the token's life, on this member only.
    pub(super) fn user(&mut self, token: &str, now: Time, ttl_ms: u64) -> Option<&str> {
        let found = self.all.get_mut(token).filter(|found| now < found.ends_at)?;
        found.ends_at = now + ttl_ms;
        Some(&found.user)
    }

    pub(super) fn forget_user(&mut self, user: &str) {
        self.all.retain(|_, token| token.user != user);
    }

    pub(super) fn keep_users(&mut self, is_there: impl Fn(&str) -> bool) {
        self.all.retain(|_, token| is_there(&token.user));
    }

    pub(super) fn forget_late(&mut self, now: Time) {
        self.all.retain(|_, token| now < token.ends_at);
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }
}

/// Log index of the entry that a token comes from: the index in the token plus one. A member that
/// has not applied that entry does not know the token yet.
pub(crate) fn log_index(token: &str) -> Option<Index> {
    let (_, before) = token.split_once('.')?;
    before.parse::<u64>().ok()?.checked_add(1).map(Index)
}

norn_words::fields! { Token { user, ends_at } }
norn_words::fields! { Tokens { all } }
