//! Authentication flags. The generated calls enable it while clients work. Tokens expire, members
//! lose them on restart, and clients fetch new ones, as etcd's clients do.

use norn_harness::rng::mix;

use super::state::State;
use crate::run_plan::options::TOKEN_TTL_S;

/// Flags of `nornd`. The cheapest hash suffices for a hard-coded password.
pub(super) fn flags(state: &State) -> [String; 2] {
    let uses_jwt = mix(state.options.seed ^ 0x004a_5754).is_multiple_of(3);
    let tokens = if uses_jwt {
        let key = state.folder().join("jwt.key");
        std::fs::write(&key, "a secret of the simulated members").expect("a file for the key");
        format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl={TOKEN_TTL_S}s", key.display())
    } else {
        format!("--auth-token-ttl={TOKEN_TTL_S}")
    };

    [tokens, "--bcrypt-cost=4".to_owned()]
}
