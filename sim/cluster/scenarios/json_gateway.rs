//! A script writes and reads through the JSON gateway.

use std::io;
use std::rc::Rc;

use norn_server::runtime::time::timeout;
use serde_json::json;

use super::{
    POLL_INTERVAL, REQUEST_TIMEOUT, fail_if_all_run, has_default_limits, is_selected, run_client,
    running_voters,
};
use crate::cluster::credentials::{PASSWORD, ROOT};
use crate::cluster::json::post;
use crate::cluster::state::{State, state};

/// A script writes through the JSON gateway of one member, and reads through that of another.
pub async fn check_json_round_trip(state: &Rc<State>, client_host: usize) {
    // The JSON client here does not support TLS.
    let speaks = !state.options.setting.has_tls && has_default_limits(&state.options);
    if !is_selected(&state.options, 4, 3) || !speaks {
        return;
    }
    let members = running_voters(state);
    let (Some(first), Some(last)) = (members.first().copied(), members.last().copied()) else {
        return;
    };
    run_client(client_host, move || async move {
        let result = timeout(REQUEST_TIMEOUT, write_and_read(first, last)).await;
        if !matches!(result, Ok(Ok(true))) {
            let detail = format!("n{} and n{}: {result:?}", first + 1, last + 1);
            fail_if_all_run(
                "A value written through the JSON gateway can be read back through it.",
                detail,
            );
        }
    })
    .await;
}

async fn write_and_read(first: usize, last: usize) -> io::Result<bool> {
    let token = match state().uses_tokens() {
        false => String::new(),
        true => {
            // The faults may have held up the operator until now.
            while !state().is_auth_enabled.get() {
                madsim::time::sleep(POLL_INTERVAL).await;
            }
            let credentials = json!({"name": ROOT, "password": PASSWORD});
            let auth = post(first, "/v3/auth/authenticate", "", &credentials).await?;
            auth["token"].as_str().unwrap_or_default().to_owned()
        }
    };
    // Base64 of "probe" and "in JSON".
    let (key, value) = ("cHJvYmU=", "aW4gSlNPTg==");
    let put = post(first, "/v3/kv/put", &token, &json!({"key": key, "value": value})).await?;
    let got = post(last, "/v3/kv/range", &token, &json!({"key": key})).await?;
    let read = &got["kvs"][0];
    Ok(read["value"] == value && read["mod_revision"] == put["header"]["revision"])
}
