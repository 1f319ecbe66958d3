//! Caches the auth token issued for a user name and password, and fetches a new one when it
//! expires.

use std::sync::{Mutex, MutexGuard, PoisonError};

use http::HeaderValue;

use crate::error::Failure;
use crate::etcd_error::EtcdError;

#[derive(Clone, Debug)]
enum Known {
    /// No token has been fetched yet, or it has expired.
    Nothing,
    /// Authentication is not in use.
    NotNeeded,
    Token(HeaderValue),
}

pub(crate) struct Tokens {
    /// Name and password.
    pub credentials: Option<(String, String)>,
    known: Mutex<Known>,
    /// Held while fetching a token, so that concurrent calls share one fetch.
    fetching: tokio::sync::Mutex<()>,
}

impl Tokens {
    /// `token`: a token issued elsewhere, which is never refreshed.
    pub fn new(credentials: Option<(String, String)>, token: Option<HeaderValue>) -> Tokens {
        let known = match (&credentials, token) {
            (_, Some(token)) => Known::Token(token),
            (Some(_), None) => Known::Nothing,
            (None, None) => Known::NotNeeded,
        };
        Tokens { credentials, known: Mutex::new(known), fetching: tokio::sync::Mutex::new(()) }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        // No lock holder panics in the middle of an update.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> Option<Option<HeaderValue>> {
        match &*self.known() {
            Known::Nothing => None,
            Known::NotNeeded => Some(None),
            Known::Token(token) => Some(Some(token.clone())),
        }
    }

    /// Returns the token for a call, using `fetch` if a new one is needed.
    pub async fn get(
        &self,
        fetch: impl AsyncFnOnce(&str, &str) -> Result<String, Failure>,
    ) -> Result<Option<HeaderValue>, Failure> {
        if let Some(current) = self.current() {
            return Ok(current);
        }
        let _turn = self.fetching.lock().await;
        if let Some(current) = self.current() {
            return Ok(current);
        }
        let Some((name, password)) = &self.credentials else { return Ok(None) };
        let known = match fetch(name, password).await {
            Ok(token) => {
                let token = token
                    .parse()
                    .map_err(|_| Failure::untouched("the token contains invalid characters"))?;
                Known::Token(token)
            }
            // Authentication is disabled, so the credentials are ignored.
            Err(failure) if failure.status.etcd_error() == Some(EtcdError::AuthNotEnabled) => {
                Known::NotNeeded
            }
            Err(failure) => return Err(failure),
        };
        *self.known() = known;
        Ok(self.current().flatten())
    }

    /// Discards a token that a member rejected, unless it has been replaced already.
    pub fn forget(&self, refused: Option<&HeaderValue>) {
        if self.credentials.is_none() {
            return;
        }
        let mut known = self.known();
        let current = match &*known {
            Known::Token(token) => Some(token),
            _ => None,
        };
        if current == refused {
            *known = Known::Nothing;
        }
    }
}
