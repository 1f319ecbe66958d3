//! How a joining member shows that it knows root's password.
//!
//! The password itself must not travel: the peer port may lack TLS, and the member cannot tell
//! whether its peer is the leader. So the member hashes it with root's salt, and signs its request
//! with the hash, which the leader has too. The signature holds only for that ID at those URLs.

use std::cell::RefCell;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bcrypt::HashParts;
use norn_node::Method;
use serde::{Deserialize, Serialize};

use crate::event_loop::Core;
use crate::membership::protocol::{Join, Refusal};
use crate::platform::runtime;

/// The length of a bcrypt string's last part, which is the hash itself.
const DIGEST_CHARACTERS: usize = 31;

/// The public parameters of a bcrypt hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Salt {
    cost: u32,
    bytes: [u8; 16],
}

/// Reads root's bcrypt string.
async fn root_hash(core: &Core) -> Result<String, Refusal> {
    let stored = core.call(Method::Password, "root".into()).await.map_err(|error| match error {
        norn_node::Error::NotEnabledAuth | norn_node::Error::NoPasswordUser => {
            Refusal::RootPassword
        }
        error => Refusal::NoQuorum(error),
    })?;

    // The auth revision follows the hash, in 8 bytes.
    let hash = &stored[..stored.len().saturating_sub(8)];
    Ok(String::from_utf8_lossy(hash).into_owned())
}

pub(super) async fn root_salt(core: &Core) -> Result<Salt, Refusal> {
    let parts: HashParts = root_hash(core).await?.parse().map_err(|_| Refusal::RootPassword)?;

    Ok(Salt { cost: parts.get_cost(), bytes: parts.get_salt_raw() })
}

/// Checks the proof in a request to join.
pub(super) async fn verify(core: &Core, join: &Join, proof: &str) -> Result<(), Refusal> {
    let hash = root_hash(core).await?;
    let key = signing_key(&hash).ok_or(Refusal::RootPassword)?;
    let signature = BASE64_STANDARD.decode(proof).map_err(|_| Refusal::Malformed)?;

    let verified = hmac::verify(&key, signed_text(join).as_bytes(), &signature);
    verified.map_err(|_| Refusal::RootPassword)?;

    // Anybody can make the proof of an empty password.
    let is_empty = runtime::run_blocking(move || bcrypt::verify("", &hash).unwrap_or(true)).await;
    if is_empty { Err(Refusal::RootPassword) } else { Ok(()) }
}

/// The key is the digest alone, because programs write different versions before the same hash.
fn signing_key(hash: &str) -> Option<hmac::Key> {
    let digest = hash.get(hash.len().checked_sub(DIGEST_CHARACTERS)?..)?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, digest.as_bytes()))
}

fn signed_text(join: &Join) -> String {
    format!("join {:x} {:?}", join.id, join.peer_urls)
}

/// Signs the requests of one joining member. It keeps the last hash, because bcrypt is slow.
#[derive(Default)]
pub(super) struct Signer {
    last: RefCell<Option<(String, Salt, String)>>,
}

impl Signer {
    /// Returns the proof for a request. `None` if the salt's cost is invalid.
    pub(super) async fn sign(&self, join: &Join, password: String, salt: Salt) -> Option<String> {
        let hash = match self.last.take() {
            Some((same, same_salt, hash)) if same == password && same_salt == salt => hash,
            _ => {
                let password = password.clone();
                let compute = move || bcrypt::hash_with_salt(password, salt.cost, salt.bytes);
                runtime::run_blocking(compute).await.ok()?.to_string()
            }
        };

        let signature = hmac::sign(&signing_key(&hash)?, signed_text(join).as_bytes());
        self.last.replace(Some((password, salt, hash)));
        Some(BASE64_STANDARD.encode(signature))
    }
}
