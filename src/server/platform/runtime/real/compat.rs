//! Deprecated names from earlier releases, for the items that exist only in the real runtime.

pub(crate) mod in_machine_runtime {
    use crate::platform::runtime::*;
    #[deprecated(note = "renamed to `run_on_helper`")]
    pub async fn beside<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
        crate::platform::runtime::run_on_helper(work).await
    }
    #[deprecated(note = "renamed to `run_blocking`")]
    pub async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
        crate::platform::runtime::run_blocking(work).await
    }
    norn_alias::function! { secret = secure_random() -> [u8; 16] }
    norn_alias::function! { lock_memory = lock_all_memory() -> Result<(), String> }
    norn_alias::function! { sends = observe_messages(messages: &[norn_raft::Message]) }
    norn_alias::function! { shape = adjust_config(config: norn_node::Config) -> norn_node::Config }
    #[allow(deprecated)]
    pub use self::observe_inputs as takes;
    #[deprecated(note = "use `observe_turn_inputs`")]
    #[allow(deprecated)]
    pub fn observe_inputs(inputs: &[norn_node::Input]) {
        let inputs: Vec<_> = inputs.iter().cloned().map(Into::into).collect();
        crate::platform::runtime::observe_turn_inputs(&inputs);
    }
    norn_alias::function! { turned = observe_turn<R: norn_node::Reader>(node: &norn_node::Node<R>) }
}

pub(crate) mod in_machine_runtime_real_load {
    use crate::platform::runtime::load::*;
    norn_alias::ty! { Load = ThreadLoad }
}

pub(crate) mod in_machine_runtime_real_net {
    use crate::platform::runtime::net::*;
    norn_alias::function! { async addresses_of = resolve(name: &str) -> Vec<std::net::IpAddr> }
    norn_alias::function! { async name_of = reverse_lookup(address: std::net::IpAddr) -> Option<String> }
}

mod methods {
    norn_alias::method! { crate::platform::runtime::real::net::Stream: settle = register_here(self: &mut Self) -> std::io::Result<()> }
}
