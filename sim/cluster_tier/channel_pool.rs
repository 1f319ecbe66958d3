//! The connections of the machine that sends generated calls and the requests of rules and outages.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::channel::{CallError, Channel, Style};
use super::state::State;

/// Longer than a member's own request timeout.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// How a call uses its connection.
#[derive(Clone, Copy)]
pub(super) struct ChannelUse {
    /// Whether the call is impossible through the JSON gateway.
    pub(super) needs_grpc: bool,
    /// Whether other calls can use the connection afterwards.
    pub(super) is_reusable: bool,
}

/// Connections that a call may use, by machine and incarnation.
#[derive(Default)]
pub(super) struct ChannelPool(RefCell<BTreeMap<(usize, u64), Vec<Channel>>>);

impl ChannelPool {
    pub(super) fn clear(&self) {
        self.0.take();
    }

    /// Runs a call on a connection. In most seeds, the calls of the fault phase share gRPC
    /// connections, as in a Go program. Those with tokens never do, because each replaces the
    /// connection's token when that has expired.
    pub(super) async fn with_channel(
        &self,
        state: &State,
        node: usize,
        usage: ChannelUse,
        call: impl AsyncFnOnce(&Channel) -> Result<Bytes, CallError>,
    ) -> Result<Bytes, CallError> {
        let ChannelUse { needs_grpc, is_reusable } = usage;
        let member = (node, state.members.borrow()[node].incarnation);

        let fits = |channel: &mut Channel| channel.is_grpc() || !needs_grpc;
        let idle = self.0.borrow_mut().get_mut(&member).and_then(|idle| idle.pop_if(fits));
        let channel = match idle {
            Some(channel) => channel,
            None => {
                let style = Style::draw(state, node);
                let style = if needs_grpc { style.over_grpc() } else { style };
                Channel::open_in_style(node, REQUEST_TIMEOUT, style).await?
            }
        };

        // A shared connection returns to the pool before the call, so that other calls find it.
        let is_shared = channel.is_grpc()
            && !(state.is_healed.get() || state.uses_tokens())
            && state.options.rng_for("shared connections").below(4) > 0;
        let put_back = |channel| self.0.borrow_mut().entry(member).or_default().push(channel);
        if is_shared && is_reusable {
            put_back(channel.clone());
        }

        let result = call(&channel).await;
        match result {
            Err(CallError::Silence | CallError::Untouched) if is_shared => {
                self.0.borrow_mut().remove(&member);
            }
            Err(CallError::Silence | CallError::Untouched) => {}
            _ if is_reusable && !is_shared => put_back(channel),
            _ => {}
        }
        result
    }
}
