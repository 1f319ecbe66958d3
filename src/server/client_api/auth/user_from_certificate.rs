//! With `--client-cert-auth`, the CommonName of a client's certificate is the name of a user.

use std::sync::Arc;

use http::Extensions;

use crate::connections::tls::TlsPeerIdentity;
use crate::event_loop::Core;

/// The user's name from a client's certificate. `None`: `--client-cert-auth` is off, or there is no
/// name.
pub(crate) fn user_from_certificate(core: &Core, extensions: &Extensions) -> Option<Arc<str>> {
    if !core.certificates_name_users {
        return None;
    }

    let identity = extensions.get::<TlsPeerIdentity>()?;
    identity.common_name.clone().filter(|name| !name.is_empty())
}
