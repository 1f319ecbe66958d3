//! Deprecated names from earlier releases, for the items that exist only in the real runtime.

pub(crate) mod in_machine_runtime {
    #[deprecated(note = "renamed to `run_on_helper`")]
    pub async fn beside<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
        crate::machine::runtime::run_on_helper(work).await
    }
    #[deprecated(note = "renamed to `run_blocking`")]
    pub async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
        crate::machine::runtime::run_blocking(work).await
    }
    #[deprecated(note = "renamed to `secure_random`")]
    pub fn secret() -> [u8; 16] {
        crate::machine::runtime::secure_random()
    }
    #[deprecated(note = "renamed to `observe_messages`")]
    pub fn sends(messages: &[norn_raft::Message]) {
        crate::machine::runtime::observe_messages(messages);
    }
    #[deprecated(note = "renamed to `adjust_config`")]
    pub fn shape(config: norn_node::Config) -> norn_node::Config {
        crate::machine::runtime::adjust_config(config)
    }
    #[allow(deprecated)]
    pub use self::observe_inputs as takes;
    #[deprecated(note = "use `observe_turn_inputs`")]
    #[allow(deprecated)]
    pub fn observe_inputs(inputs: &[norn_node::Input]) {
        let inputs: Vec<_> = inputs.iter().cloned().map(Into::into).collect();
        crate::machine::runtime::observe_turn_inputs(&inputs);
    }
    #[deprecated(note = "renamed to `observe_turn`")]
    pub fn turned<R: norn_node::Reader>(node: &norn_node::Node<R>) {
        crate::machine::runtime::observe_turn(node);
    }
}

pub(crate) mod in_machine_runtime_real_load {
    #[deprecated(note = "renamed to `ThreadLoad`")]
    pub type Load = crate::machine::runtime::load::ThreadLoad;
}

pub(crate) mod in_machine_runtime_real_net {
    #[deprecated(note = "renamed to `resolve`")]
    pub async fn addresses_of(name: &str) -> Vec<std::net::IpAddr> {
        crate::machine::runtime::net::resolve(name).await
    }
    #[deprecated(note = "renamed to `reverse_lookup`")]
    pub async fn name_of(address: std::net::IpAddr) -> Option<String> {
        crate::machine::runtime::net::reverse_lookup(address).await
    }
}

#[doc(hidden)]
impl super::net::Stream {
    #[deprecated(note = "renamed to `register_here`")]
    pub fn settle(&mut self) -> std::io::Result<()> {
        self.register_here()
    }
}
