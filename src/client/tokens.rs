//! Caches the auth token issued for a user name and password, and fetches a new one when it
//! expires.

use std::sync::{Mutex, MutexGuard, PoisonError};

use http::HeaderValue;

use crate::error::AttemptError;
use crate::etcd_error::EtcdError;

#[derive(Clone, Debug)]
enum TokenState {
    /// No token has been fetched yet, or it has expired.
    Missing,
    /// Authentication is not in use.
    NotNeeded,
    Token(HeaderValue),
}

pub(crate) struct TokenCache {
    /// Name and password.
    pub credentials: Option<(String, String)>,
    state: Mutex<TokenState>,
}

impl TokenCache {
    /// `token`: a token issued elsewhere, which is never refreshed.
    pub(crate) fn new(
        credentials: Option<(String, String)>,
        token: Option<HeaderValue>,
    ) -> TokenCache {
        let state = match (&credentials, token) {
            (_, Some(token)) => TokenState::Token(token),
            (Some(_), None) => TokenState::Missing,
            (None, None) => TokenState::NotNeeded,
        };
        TokenCache { credentials, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, TokenState> {
        // No lock holder panics in the middle of an update.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> Option<Option<HeaderValue>> {
        match &*self.state() {
            TokenState::Missing => None,
            TokenState::NotNeeded => Some(None),
            TokenState::Token(token) => Some(Some(token.clone())),
        }
    }

    /// Returns the token for a call, using `fetch` if a new one is needed. Concurrent calls with
    /// the same `fetch_lock` share one fetch.
    pub(crate) async fn get(
        &self,
        fetch_lock: &tokio::sync::Mutex<()>,
        fetch: impl AsyncFnOnce(&str, &str) -> Result<String, AttemptError>,
    ) -> Result<Option<HeaderValue>, AttemptError> {
        if let Some(current) = self.current() {
            return Ok(current);
        }

        let _guard = fetch_lock.lock().await;
        if let Some(current) = self.current() {
            return Ok(current);
        }

        let Some((name, password)) = &self.credentials else { return Ok(None) };
        let state = match fetch(name, password).await {
            Ok(token) => {
                let token = token
                    .parse()
                    .map_err(|_| AttemptError::not_sent("the token contains invalid characters"))?;
                TokenState::Token(token)
            }
            // Authentication is disabled, so the credentials are ignored.
            Err(failure) if failure.status.etcd_error() == Some(EtcdError::AuthNotEnabled) => {
                TokenState::NotNeeded
            }
            Err(failure) => return Err(failure),
        };
        *self.state() = state;
        Ok(self.current().flatten())
    }

    /// Discards a token that a member rejected, unless it has been replaced already.
    pub(crate) fn invalidate(&self, refused: Option<&HeaderValue>) {
        if self.credentials.is_none() {
            return;
        }

        let mut state = self.state();
        let current = match &*state {
            TokenState::Token(token) => Some(token),
            _ => None,
        };
        if current == refused {
            *state = TokenState::Missing;
        }
    }
}
