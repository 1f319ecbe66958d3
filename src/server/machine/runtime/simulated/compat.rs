//! Deprecated names from earlier releases, for the items that exist only in the simulated runtime.

pub(crate) mod in_machine_runtime_simulated {
    #[deprecated(note = "renamed to `CrashKind`")]
    pub use crate::machine::runtime::simulated::CrashKind as Death;
    #[deprecated(note = "renamed to `Environment`")]
    pub use crate::machine::runtime::simulated::Environment as Fate;
    #[deprecated(note = "renamed to `HostLog`")]
    pub type LogOf = crate::machine::runtime::simulated::HostLog;
    #[deprecated(note = "renamed to `Corruption`")]
    pub use crate::machine::runtime::simulated::Corruption as Nonsense;
    #[deprecated(note = "renamed to `run_on_helper`")]
    pub async fn beside<T>(work: impl Future<Output = T>) -> T {
        crate::machine::runtime::simulated::run_on_helper(work).await
    }
    #[deprecated(note = "renamed to `run_blocking`")]
    pub async fn compute<T>(work: impl FnOnce() -> T) -> T {
        crate::machine::runtime::simulated::run_blocking(work).await
    }
    #[deprecated(note = "renamed to `current_host`")]
    pub fn here() -> Option<crate::machine::runtime::simulated::Host> {
        crate::machine::runtime::simulated::current_host()
    }
    #[deprecated(note = "renamed to `jump_clock`")]
    pub fn jump(host: crate::machine::runtime::simulated::Host, by: std::time::Duration) {
        crate::machine::runtime::simulated::jump_clock(host, by);
    }
    #[deprecated(note = "renamed to `heal_links`")]
    pub fn mend() {
        crate::machine::runtime::simulated::heal_links();
    }
    #[deprecated(note = "renamed to `secure_random`")]
    pub fn secret() -> [u8; 16] {
        crate::machine::runtime::simulated::secure_random()
    }
    #[deprecated(note = "renamed to `observe_messages`")]
    pub fn sends(messages: &[norn_raft::Message]) {
        crate::machine::runtime::simulated::observe_messages(messages);
    }
    #[deprecated(note = "renamed to `set_wall_clock_back`")]
    pub fn set_back(host: crate::machine::runtime::simulated::Host, by: std::time::Duration) {
        crate::machine::runtime::simulated::set_wall_clock_back(host, by);
    }
    #[deprecated(note = "renamed to `set_clock_rate`")]
    pub fn set_rate(host: crate::machine::runtime::simulated::Host, ppm: i64) {
        crate::machine::runtime::simulated::set_clock_rate(host, ppm);
    }
    #[deprecated(note = "renamed to `reset_connections`")]
    pub fn sever(
        a: crate::machine::runtime::simulated::Host,
        b: crate::machine::runtime::simulated::Host,
    ) {
        crate::machine::runtime::simulated::reset_connections(a, b);
    }
    #[deprecated(note = "renamed to `adjust_config`")]
    pub fn shape(config: norn_node::Config) -> norn_node::Config {
        crate::machine::runtime::simulated::adjust_config(config)
    }
    #[deprecated(note = "renamed to `corrupt_next`")]
    pub fn spoil(
        from: crate::machine::runtime::simulated::Host,
        to: crate::machine::runtime::simulated::Host,
        corruption: Option<crate::runtime::Corruption>,
    ) {
        crate::machine::runtime::simulated::corrupt_next(from, to, corruption);
    }
    #[allow(deprecated)]
    pub use self::observe_inputs as takes;
    #[deprecated(note = "use `observe_turn_inputs`")]
    #[allow(deprecated)]
    pub fn observe_inputs(inputs: &[norn_node::Input]) {
        let inputs: Vec<_> = inputs.iter().cloned().map(Into::into).collect();
        crate::machine::runtime::simulated::observe_turn_inputs(&inputs);
    }
    #[deprecated(note = "renamed to `observe_turn`")]
    pub fn turned(node: &norn_node::Node<crate::machine::runtime::simulated::disk::Reader>) {
        crate::machine::runtime::simulated::observe_turn(node);
    }
    #[deprecated(note = "renamed to `with_environment`")]
    pub fn with_fate<T>(
        act: impl FnOnce(&mut dyn crate::machine::runtime::simulated::Environment) -> T,
    ) -> T {
        crate::machine::runtime::simulated::with_environment(act)
    }
}

pub(crate) mod in_machine_runtime_simulated_disk {
    #[deprecated(note = "renamed to `SnapshotReceiver`")]
    pub type Received = crate::machine::runtime::simulated::disk::SnapshotReceiver;
}

pub(crate) mod in_machine_runtime_simulated_load {
    #[deprecated(note = "renamed to `ThreadLoad`")]
    pub type Load = crate::machine::runtime::simulated::load::ThreadLoad;
}

pub(crate) mod in_machine_runtime_simulated_net {
    #[deprecated(note = "renamed to `resolve`")]
    pub async fn addresses_of(name: &str) -> Vec<std::net::IpAddr> {
        crate::machine::runtime::simulated::net::resolve(name).await
    }
    #[deprecated(note = "renamed to `reverse_lookup`")]
    pub async fn name_of(address: std::net::IpAddr) -> Option<String> {
        crate::machine::runtime::simulated::net::reverse_lookup(address).await
    }
}

pub(crate) mod in_machine_runtime_simulated_signal {
    #[deprecated(note = "renamed to `ShutdownSignals`")]
    pub type Ends = crate::machine::runtime::simulated::signal::ShutdownSignals;
}

#[doc(hidden)]
impl crate::machine::runtime::simulated::net::Stream {
    #[deprecated(note = "renamed to `register_here`")]
    pub fn settle(&mut self) -> std::io::Result<()> {
        self.register_here()
    }
}

#[doc(hidden)]
impl crate::runtime::Clock {
    #[deprecated(note = "renamed to `true_time_of`")]
    pub fn when(&self, shown: std::time::Duration) -> std::time::Duration {
        self.true_time_of(shown)
    }
}
