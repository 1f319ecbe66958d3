//! Users and passwords: an operator turns authentication on while clients work, and every client shows its token.
//!
//! Each client is the user `root`, because what others may not do is the core tier's matter. Here tokens end, members forget
//! them when they start anew, and clients get others: as etcd's own clients do.

use std::time::Duration;

use norn_proto::etcdserverpb::auth_client::AuthClient;
use norn_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
};
use norn_server::runtime::time::timeout;

use super::credentials::{PASSWORD, ROOT};
use super::grpc::{Broken, Channel, origin};
use super::state::state;
use crate::rng::Rng;

/// Seconds that a token lives when nobody uses it.
const TOKEN_LIVES_S: u64 = 2;
const PATIENCE: Duration = Duration::from_secs(3);
/// Time between two tries to turn authentication on.
const TRY_EVERY: Duration = Duration::from_millis(500);

/// Flags of `nornd`. The cheapest hash is enough for a password that stands above.
pub fn flags() -> [String; 2] {
    [format!("--auth-token-ttl={TOKEN_LIVES_S}"), "--bcrypt-cost=4".to_owned()]
}

/// Turns authentication on, some time after the clients have begun.
pub async fn require(mut rng: Rng) {
    let state = state();
    if !state.options.setting.has_users {
        return;
    }
    madsim::time::sleep(Duration::from_micros(rng.below(4_000_000))).await;
    while !state.has_failed() {
        let node = state.member(rng.below(1 << 32) as usize);
        if let Ok(channel) = Channel::open(node, PATIENCE).await
            && let Ok(Ok(())) = timeout(PATIENCE, turn_on(&channel)).await
        {
            state.is_auth_enabled.set(true);
            return;
        }
        madsim::time::sleep(TRY_EVERY).await;
    }
}

async fn turn_on(channel: &Channel) -> Result<(), Broken> {
    let mut client = AuthClient::with_origin(channel.clone(), origin());
    let (name, password) = (ROOT.to_owned(), PASSWORD.to_owned());
    let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
    // (The try before may have got so far.)
    let _ = client.user_add(user).await;
    let _ = client.role_add(AuthRoleAddRequest { name }).await;
    let _ = client.user_grant_role(grant).await;
    client.auth_enable(AuthEnableRequest {}).await?;
    Ok(())
}
