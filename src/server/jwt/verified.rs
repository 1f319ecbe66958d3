//! The tokens whose signatures are known to be valid. A client sends its token with every call, and
//! verifying it can take a hundred times as long as the call.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

/// Number of tokens at which all are forgotten, because most have expired by then. They take less
/// than a megabyte.
const TOKENS_MAX: usize = 10_000;

/// It holds digests, so that neither its memory nor the time of a search reveals a token.
#[derive(Debug, Default)]
pub(super) struct VerifiedTokens(Mutex<BTreeSet<[u8; SHA256_OUTPUT_LEN]>>);

impl VerifiedTokens {
    /// Whether the token's signature is valid. `verify` is called unless that is known.
    pub(super) fn contains_or_verify(&self, token: &str, verify: impl FnOnce() -> bool) -> bool {
        let digests = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let digest = digest(&SHA256, token.as_bytes());
        let digest = digest.as_ref().try_into().expect("SHA-256 has this length");

        if digests().contains(&digest) {
            return true;
        }
        if !verify() {
            return false;
        }

        let mut digests = digests();
        if digests.len() >= TOKENS_MAX {
            digests.clear();
        }
        digests.insert(digest);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_tokens_are_remembered_and_not_too_many() {
        let tokens = VerifiedTokens::default();

        assert!(!tokens.contains_or_verify("forged", || false));
        assert!(!tokens.contains_or_verify("forged", || false));
        assert!(tokens.contains_or_verify("valid", || true));
        assert!(tokens.contains_or_verify("valid", || unreachable!("it was verified before")));

        for number in 0..TOKENS_MAX {
            tokens.contains_or_verify(&number.to_string(), || true);
        }
        assert!(!tokens.contains_or_verify("valid", || false), "it is verified again");
    }
}
