//! The proxy and the lock service, in front of a cluster of their own. No call may fail, and after
//! each step everything settles, so a model can demand the exact outcome.

mod locks;
mod proxy;

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::time::{sleep, timeout};
use norn_harness::rng::Rng;
use norn_harness::small_runs::{SmallRuns, Steps};
use norn_node::Method;
use norn_server::log::Log;
use norn_server::platform::runtime::net::address;
use norn_server::platform::runtime::simulated as world;
use norn_server::proxies::grpc_proxy;
use prost::Message;
use tokio::sync::Notify;

use crate::cluster_tier::channel::{CLIENT_PORT, CallError, Channel, Rpc};
use crate::cluster_tier::standalone::{self, Observations, SeededEnvironment};
use crate::cluster_tier::state::add_exact_machine;
use crate::cluster_tier::traced;
use crate::components::protocols::{Check, run_episode};
use crate::run_plan::options::Options;

/// The machines. Only the proxy's episodes have more members than the first, and a twin, which is a
/// second cluster.
const MEMBER: usize = 0;
const TWIN: usize = 3;
const PROXY: usize = 4;
const CLIENT: usize = 5;
/// Far longer than the slowest write and its events take.
const SETTLING_TIME: Duration = Duration::from_millis(700);
const TURN_US: u64 = 1_000;
const EPISODE_TIMEOUT: Duration = Duration::from_secs(900);

/// A seed runs one of these. Each has a name and an invariant.
const SERVICES: [(&str, &str, Service); 2] = [
    ("locks", "Every waiter eventually acquires the lock.", Service::Locks),
    ("the proxy", "A proxy responds like its member, within its namespace.", Service::Proxy),
];

#[derive(Clone, Copy)]
enum Service {
    Locks,
    Proxy,
}

/// What an episode's client has.
struct Setup {
    rng: Rng,
    steps: Steps,
    /// The proxy's `--namespace`, which may be empty.
    namespace: &'static str,
    /// The proxy's endpoints.
    members: Range<usize>,
    member: Channel,
    proxy: Channel,
}

impl Setup {
    fn note(&self, step: String) {
        self.steps.note(step);
    }

    /// Whether the next step takes place, or shrinking has left it out.
    fn keeps_next_step(&mut self) -> bool {
        self.steps.keeps_next(self.rng.state())
    }

    /// The member's name for a key of the proxy.
    fn stored_key(&self, key: &str) -> Bytes {
        format!("{}{key}", self.namespace).into()
    }
}

/// Runs the episode of a seed, in a world of its own. Call it outside of a simulation.
pub(crate) fn run(options: &Options, runs: &mut SmallRuns) {
    if !options.has_components() {
        return runs.skip(1);
    }

    let mut rng = options.rng_for("service");
    let (name, invariant, service) = *rng.pick(&SERVICES);

    runs.run(name, invariant, |steps| {
        run_episode(options, invariant, || simulate(service, rng.clone(), steps.clone()))
    });
}

async fn simulate(service: Service, mut rng: Rng, steps: Steps) -> Check {
    let observations = Rc::<RefCell<Observations>>::default();
    traced::begin(SeededEnvironment::new(rng.fork(1), Rc::clone(&observations)), &steps);
    madsim::task::spawn_local(delay_turns(Rc::clone(&observations.borrow().turned), rng.fork(2)));

    for _ in 0..=CLIENT {
        add_exact_machine();
    }

    let has_several = matches!(service, Service::Proxy) && rng.chance_permille(500);
    let members = MEMBER..if has_several { TWIN } else { MEMBER + 1 };
    for member in members.clone() {
        steps.start(member);
        standalone::start_member(member, members.clone());
    }
    let namespace = *rng.pick(&["", "tenant/"]);
    let (sender, result) = tokio::sync::oneshot::channel();
    if let Service::Proxy = service {
        steps.start(TWIN);
        standalone::start_member(TWIN, TWIN..TWIN + 1);
    }

    world::start(CLIENT, "client", move || async move {
        let episode = async {
            let member = connect(MEMBER).await;
            start_proxy(namespace, members.clone());
            let proxy = connect(PROXY).await;

            let setup = Setup { rng, steps, namespace, members, member, proxy };
            setup.note(format!("namespace {namespace:?}, {} members", setup.members.len()));
            match service {
                Service::Locks => locks::run(setup).await,
                Service::Proxy => proxy::run(setup).await,
            }
        };
        let _ = sender.send(episode.await);
    });

    match timeout(EPISODE_TIMEOUT, result).await {
        Ok(result) => result.expect("the client is never killed"),
        Err(_) => Err("a call never completes".into()),
    }
}

/// Makes the member's turns take time, so that much can happen between two steps that it takes for
/// one client.
async fn delay_turns(turned: Rc<Notify>, mut rng: Rng) {
    loop {
        turned.notified().await;
        world::pause(MEMBER);
        sleep(Duration::from_micros(rng.heavy_tailed(TURN_US))).await;
        world::resume(MEMBER);
    }
}

fn start_proxy(namespace: &str, members: Range<usize>) {
    let endpoints: Vec<_> =
        members.map(|member| format!("http://{}:{CLIENT_PORT}", address(member))).collect();
    let flags = [
        format!("--listen-addr={}:{CLIENT_PORT}", address(PROXY)),
        format!("--endpoints={}", endpoints.join(",")),
        format!("--namespace={namespace}"),
    ];

    world::start(PROXY, "proxy", move || async move {
        let log = Log::open("info", "json", "default", None).expect("a valid level");
        panic!("the proxy exited: {:?}", grpc_proxy::serve_with_flags(&flags, Rc::new(log)).await);
    });
}

/// Connects once the machine serves linearizable reads.
async fn connect(host: usize) -> Channel {
    let read = norn_proto::etcdserverpb::RangeRequest { key: "a".into(), ..Default::default() };
    loop {
        sleep(SETTLING_TIME).await;
        if let Ok(channel) = Channel::open(host, SETTLING_TIME).await
            && call::<()>(&channel, Method::Range, &read).await.is_ok()
        {
            return channel;
        }
    }
}

async fn call<R: Message + Default>(
    to: &Channel,
    method: Method,
    request: &impl Message,
) -> Check<R> {
    to.request(Rpc::of(method), request).await.map_err(describe)
}

fn describe(error: CallError) -> String {
    format!("{error:?}")
}
