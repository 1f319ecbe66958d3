//! The token that a server gives for a name and password. A new one is fetched when it ends.

use std::sync::{Mutex, MutexGuard, PoisonError};

use http::HeaderValue;

use crate::error::Failure;
use crate::etcd_error::EtcdError;

#[derive(Clone, Debug)]
enum Known {
    /// The server was not asked yet, or the token has ended.
    Nothing,
    /// The cluster asks for no token.
    NotNeeded,
    Token(HeaderValue),
}

pub(crate) struct Tokens {
    /// Name and password.
    pub credentials: Option<(String, String)>,
    known: Mutex<Known>,
    /// Lock for fetching a token. All other calls wait for it.
    fetching: tokio::sync::Mutex<()>,
}

impl Tokens {
    /// `token`: one that was made elsewhere. It is never replaced.
    pub fn new(credentials: Option<(String, String)>, token: Option<HeaderValue>) -> Tokens {
        let known = match (&credentials, token) {
            (_, Some(token)) => Known::Token(token),
            (Some(_), None) => Known::Nothing,
            (None, None) => Known::NotNeeded,
        };
        Tokens { credentials, known: Mutex::new(known), fetching: tokio::sync::Mutex::new(()) }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        // No holder of the lock panics half way through a change.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> Option<Option<HeaderValue>> {
        match &*self.known() {
            Known::Nothing => None,
            Known::NotNeeded => Some(None),
            Known::Token(token) => Some(Some(token.clone())),
        }
    }

    /// The token for a call. `fetch`: asks a member for a new one.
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
                    .map_err(|_| Failure::untouched("the token has odd characters"))?;
                Known::Token(token)
            }
            // The cluster does not check users, so credentials do no harm.
            Err(failure) if failure.status.etcd_error() == Some(EtcdError::AuthNotEnabled) => {
                Known::NotNeeded
            }
            Err(failure) => return Err(failure),
        };
        *self.known() = known;
        Ok(self.current().flatten())
    }

    /// Forgets a token that a member has refused, unless there is a newer one already.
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
