//! Authentication: an operator enables it while clients work, and every client then sends a token.
//!
//! Every client is `root`, because permissions are tested in the core tier. Here tokens expire,
//! members lose them on restart, and clients fetch new ones, as etcd's clients do.

use std::time::Duration;

use norn_proto::etcdserverpb::auth_client::AuthClient;
use norn_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
};
use norn_server::runtime::time::timeout;

use super::credentials::{PASSWORD, ROOT};
use super::grpc::{CallError, Channel, origin};
use super::state::state;
use crate::rng::Rng;

/// TTL of an unused token, in seconds.
const TOKEN_TTL_S: u64 = 2;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two tries to turn authentication on.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Flags of `nornd`. The cheapest hash suffices for a hard-coded password.
pub fn flags() -> [String; 2] {
    [format!("--auth-token-ttl={TOKEN_TTL_S}"), "--bcrypt-cost=4".to_owned()]
}

/// Turns authentication on, some time after the clients have begun.
pub async fn enable_auth_later(mut rng: Rng) {
    let state = state();
    if !state.options.setting.has_users {
        return;
    }
    madsim::time::sleep(Duration::from_micros(rng.below(4_000_000))).await;
    while !state.has_failed() {
        let node = state.pick_member(rng.below(1 << 32) as usize);
        if let Ok(channel) = Channel::open(node, REQUEST_TIMEOUT).await
            && let Ok(Ok(())) = timeout(REQUEST_TIMEOUT, enable_auth(&channel)).await
        {
            state.is_auth_enabled.set(true);
            return;
        }
        madsim::time::sleep(RETRY_DELAY).await;
    }
}

async fn enable_auth(channel: &Channel) -> Result<(), CallError> {
    let mut client = AuthClient::with_origin(channel.clone(), origin());
    let (name, password) = (ROOT.to_owned(), PASSWORD.to_owned());
    let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
    // An earlier attempt may have done these steps.
    let _ = client.user_add(user).await;
    let _ = client.role_add(AuthRoleAddRequest { name }).await;
    let _ = client.user_grant_role(grant).await;
    client.auth_enable(AuthEnableRequest {}).await?;
    Ok(())
}
