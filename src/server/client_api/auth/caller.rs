//! Client calls, which go to the core with the client's credentials.

use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Extensions;
use norn_node::{Credentials, Error, Method};

use super::user_from_certificate;
use crate::connections::metadata::{FORWARDED_MARKER, Metadata};
use crate::event_loop::Core;
use crate::jwt::Claims;
use crate::platform::runtime::time;

/// The core, bound to one client's credentials. The server's own calls go to the core directly.
#[derive(Clone)]
pub(crate) struct Caller {
    pub core: Rc<Core>,
    pub credentials: Credentials,
}

impl Deref for Caller {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl Caller {
    /// Like [`Core::call`], on behalf of the client.
    pub(crate) async fn call(&self, method: Method, body: Bytes) -> Result<Bytes, Error> {
        self.core.call_as(self.credentials.clone(), method, body).await
    }
}

/// A JWT and its expiry time. The stream that uses it may outlive it.
#[derive(Clone, Debug)]
pub(crate) struct ExpiringToken {
    token: Arc<str>,
    /// Unix time.
    expires_at: Duration,
}

impl ExpiringToken {
    /// The token of a streaming call. `None` if the call has no valid JWT.
    pub(crate) fn from_metadata(core: &Core, headers: &impl Metadata) -> Option<ExpiringToken> {
        let tokens = core.signed_tokens.as_ref()?;
        let token = token(headers)?;
        let (_, end) = tokens.claims_and_expiry(token, time::unix())?;
        Some(ExpiringToken { token: token.into(), expires_at: end })
    }

    /// Once the token has expired, returns credentials that the node rejects, because it does not
    /// know the token.
    pub(crate) fn expired_credentials(&self) -> Option<Credentials> {
        (self.expires_at <= time::unix()).then(|| Credentials::Token(Arc::clone(&self.token)))
    }
}

/// The first token in a call's metadata. A non-ASCII value counts as an empty token, which belongs
/// to no user.
pub(crate) fn token(headers: &impl Metadata) -> Option<&str> {
    let name = ["token", "authorization"].into_iter().find(|name| headers.value(name).is_some())?;
    let token = headers.text(name).unwrap_or_default();
    Some(token.strip_prefix("Bearer ").unwrap_or(token))
}

/// Credentials of a call: the first token in its metadata, or else the certificate of its
/// connection. They are read even while authentication is off, because it may be turned on before
/// the node checks them.
pub(crate) fn credentials(
    core: &Core,
    headers: &impl Metadata,
    extensions: &Extensions,
) -> Credentials {
    let Some(token) = token(headers) else {
        return user_from_certificate(core, extensions)
            .filter(|_| headers.value(FORWARDED_MARKER).is_none())
            .map_or(Credentials::None, Credentials::Name);
    };

    let claims = core.signed_tokens.as_ref().and_then(|tokens| tokens.claims(token, time::unix()));
    match claims {
        Some(Claims { user, revision }) => Credentials::Jwt { user: user.into(), revision },
        None => Credentials::Token(token.into()),
    }
}
