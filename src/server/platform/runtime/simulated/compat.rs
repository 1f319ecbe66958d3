//! Deprecated names from earlier releases, for the items that exist only in the simulated runtime.

pub(crate) mod in_machine_runtime_simulated {
    use crate::platform::runtime::simulated::*;
    norn_alias::reexport! { Death = crate::platform::runtime::simulated::CrashKind }
    norn_alias::reexport! { Fate = crate::platform::runtime::simulated::Environment }
    norn_alias::ty! { LogOf = HostLog }
    norn_alias::reexport! { Nonsense = crate::platform::runtime::simulated::Corruption }
    norn_alias::function! { async beside = run_on_helper<T>(work: impl Future<Output = T>) -> T }
    norn_alias::function! { async compute = run_blocking<T>(work: impl FnOnce() -> T) -> T }
    norn_alias::function! { here = current_host() -> Option<Host> }
    norn_alias::function! { jump = jump_clock(host: Host, by: std::time::Duration) }
    norn_alias::function! { lock_memory = lock_all_memory() -> Result<(), String> }
    norn_alias::function! { mend = heal_links() }
    norn_alias::function! { secret = secure_random() -> [u8; 16] }
    norn_alias::function! { sends = observe_messages(messages: &[norn_raft::Message]) }
    norn_alias::function! { set_back = set_wall_clock_back(host: Host, by: std::time::Duration) }
    norn_alias::function! { set_rate = set_clock_rate(host: Host, ppm: i64) }
    norn_alias::function! { sever = reset_connections(a: Host, b: Host) }
    norn_alias::function! { shape = adjust_config(config: norn_node::Config) -> norn_node::Config }
    norn_alias::function! { spoil = corrupt_next(from: Host, to: Host, corruption: Option<crate::platform::runtime::Corruption>) }
    #[allow(deprecated)]
    pub use self::observe_inputs as takes;
    #[deprecated(note = "use `observe_turn_inputs`")]
    #[allow(deprecated)]
    pub fn observe_inputs(inputs: &[norn_node::Input]) {
        let inputs: Vec<_> = inputs.iter().cloned().map(Into::into).collect();
        crate::platform::runtime::simulated::observe_turn_inputs(&inputs);
    }
    norn_alias::function! { turned = observe_turn(node: &norn_node::Node<crate::platform::runtime::simulated::disk::Reader>) }
    norn_alias::function! { with_fate = with_environment<T>(act: impl FnOnce(&mut dyn Environment) -> T) -> T }
}

pub(crate) mod in_machine_runtime_simulated_disk {
    use crate::platform::runtime::simulated::disk::*;
    norn_alias::ty! { Received = SnapshotReceiver }
}

pub(crate) mod in_machine_runtime_simulated_load {
    use crate::platform::runtime::simulated::load::*;
    norn_alias::ty! { Load = ThreadLoad }
}

pub(crate) mod in_machine_runtime_simulated_net {
    use crate::platform::runtime::simulated::net::*;
    norn_alias::function! { async addresses_of = resolve(name: &str) -> Vec<std::net::IpAddr> }
    norn_alias::function! { async name_of = reverse_lookup(address: std::net::IpAddr) -> Option<String> }
}

pub(crate) mod in_machine_runtime_simulated_signal {
    use crate::platform::runtime::simulated::signal::*;
    norn_alias::ty! { Ends = ShutdownSignals }
}

mod methods {
    norn_alias::method! { crate::platform::runtime::simulated::net::Stream: settle = register_here(self: &mut Self) -> std::io::Result<()> }
    norn_alias::method! { crate::platform::runtime::Clock: when = true_time_of(self: &Self, shown: std::time::Duration) -> std::time::Duration }
}
