//! `nornd grpc-proxy` in front of the members. Every second client and watcher uses only the proxy.

use std::rc::Rc;
use std::time::Duration;

use norn_harness::failure::Failure;
use norn_harness::fault_log::ClusterFault;
use norn_harness::record::EventKind;
use norn_server::log::Log;
use norn_server::platform::runtime::net::address;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use norn_server::proxies::grpc_proxy;

use super::addresses::url;
use super::certificates::Certificates;
use super::channel::CLIENT_PORT;
use super::state::{State, state};

/// Runs the proxy on its machine, and restarts it now and then during the faults.
pub(super) async fn run(state: Rc<State>, host: usize) {
    state.proxy.set(Some(host));
    let options = &state.options;
    let mut rng = state.options.rng_for("proxy restarts");

    loop {
        let hosts =
            if state.counts.borrow().joins > 0 { options.machines() } else { options.nodes };
        start(&state, host, hosts);
        state.log_cluster_fault(ClusterFault::ProxyRestart, 0);

        let uptime_us = rng.below(2 * options.unreduced().safety_us);
        madsim::time::sleep(Duration::from_micros(uptime_us)).await;

        // It would refuse to start with a certificate and a key that do not match.
        while State::now_us() < state.misfit_until_us.get() {
            madsim::time::sleep(Duration::from_millis(10)).await;
        }
        if state.is_healed.get() || options.profile.is_fault_free() {
            return;
        }

        state.record_with_detail(EventKind::Log { node: host }, || {
            "rule: the proxy restarts".into()
        });
        world::kill(host, CrashKind::Process, 0);
    }
}

fn start(state: &State, host: usize, members: usize) {
    let members = (0..members).map(|member| url(member, CLIENT_PORT));
    let mut flags = vec![
        format!("--listen-addr={}:{CLIENT_PORT}", address(host)),
        format!("--endpoints={}", members.collect::<Vec<_>>().join(",")),
        // Initial members may be removed.
        "--endpoints-auto-sync-interval=2s".to_owned(),
        "--dial-keepalive-time=1s".to_owned(),
        "--dial-keepalive-timeout=1s".to_owned(),
    ];
    flags.extend(state.certificates.borrow().iter().flat_map(Certificates::proxy_flags));

    world::start(host, "proxy", move || async move {
        let log = Log::open("info", "json", "default", None).expect("a level that there is");
        let ended = grpc_proxy::serve_with_flags(&flags, Rc::new(log)).await;
        let detail = format!("{ended:?}");
        self::state().fail(Failure::new("A proxy never exits unexpectedly.", detail));
    });
}

/// The proxy's machine, if the client or watcher with this number uses it.
pub(super) fn host_for_client(state: &State, number: usize) -> Option<usize> {
    state.proxy.get().filter(|_| number % 2 == 1)
}
