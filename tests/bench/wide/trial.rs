//! A running cluster on which the rows of a group are measured, at one size.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use norn_client::method::Method;
use norn_client::{Client, Options};
use norn_faults::port::Port;
use norn_faults::process::{ServerProcess, server_command};
use norn_load::process::rss_sum;
use prost::Message;

use super::dataset::Stored;
use super::meter::{Cost, Meter, settle};
use super::outcome::Outcome;
use super::probe::Probe;
use crate::error::BenchError;
use crate::local_cluster::{Launch, LocalCluster};
use crate::{process, production};

/// The cluster that a group of rows needs.
#[derive(Clone, Copy)]
pub(crate) enum Setup {
    OneMember,
    /// The clients talk to a follower.
    ThreeMembers,
    /// The clients talk to `grpc-proxy`. The cost is that of the proxy and the member, because a
    /// proxy can move work to its member.
    GrpcProxy,
    /// The clients talk to `gateway`. The cost is that of the gateway alone.
    TcpGateway,
    /// The member's `https` URL needs a client certificate. The text is the argument of
    /// `openssl req -newkey`.
    MutualTls(&'static str),
    /// Authentication is enabled, with simple tokens. The clients are root.
    SimpleTokens,
    /// Likewise with JWTs, and the lowest cost of bcrypt. `openssl` makes the key with `generate`.
    Jwt {
        method: &'static str,
        generate: &'static str,
    },
}

/// One run of a group's rows.
#[derive(Clone, Copy)]
pub(crate) struct Pass {
    /// The server's position in the plan.
    pub server: usize,
    pub is_norn: bool,
    pub is_tenfold: bool,
    pub is_probed: bool,
}

pub(crate) const PASSWORD: &str = "nornbench";
/// The calls that a row has in flight.
const IN_FLIGHT: usize = 32;

pub(crate) struct Trial {
    pub pass: Pass,
    pub binary: PathBuf,
    /// A directory for files, which is deleted with the cluster.
    pub dir: PathBuf,
    /// The host and port that the clients talk to.
    pub address: String,
    pub client: Client,
    /// The data sets that are in the store, by their prefix.
    pub stored: HashMap<String, Stored>,
    options: Options,
    setup: Setup,
    shrink: usize,
    /// The proxy is dropped before its member.
    proxy: Option<(ServerProcess, Port)>,
    pub cluster: LocalCluster,
}

impl Trial {
    pub(crate) async fn start(
        binary: &Path,
        setup: &Setup,
        pass: Pass,
        shrink: usize,
    ) -> Outcome<Trial> {
        let dir = std::env::temp_dir().join(format!("norn-measure-{}-wide", std::process::id()));
        std::fs::create_dir_all(&dir)?;

        let launch = Launch { flags: member_flags(setup, &dir)?, ..Launch::default() };
        let members = if matches!(setup, Setup::ThreeMembers) { 3 } else { 1 };
        let mut cluster = LocalCluster::launch(binary, &dir, members, launch)?;
        if members > 1 {
            cluster.move_leader_first()?;
        }

        let mut address = cluster.endpoints()[members - 1].replace("http://", "");
        let proxy = start_proxy(binary, setup, &address, &dir)?;
        if let Some((_, port)) = &proxy {
            address = port.address().to_string();
        }

        let mut options = Options::new(address.as_str());
        if matches!(setup, Setup::SimpleTokens | Setup::Jwt { .. }) {
            enable_auth(&options.clone().client()?).await?;
            options = options.user("root", PASSWORD);
        }

        // The client retries this read until a proxy listens.
        let client = options.clone().client()?;
        client.get("ready").await?;

        Ok(Trial {
            pass,
            binary: binary.to_owned(),
            dir,
            address,
            client: client.without_timeout(),
            stored: HashMap::new(),
            options,
            setup: *setup,
            shrink,
            proxy,
            cluster,
        })
    }

    /// The size in this pass of what has the size `usual` in the smaller one.
    pub(crate) fn scaled(&self, usual: usize) -> usize {
        let shrunk = usual.div_ceil(self.shrink);
        if self.pass.is_tenfold { shrunk * 10 } else { shrunk }
    }

    /// A client with a connection of its own.
    pub(crate) fn new_client(&self) -> Outcome<Client> {
        Ok(self.options.clone().client()?.without_timeout())
    }

    pub(crate) async fn call<Q: Message, R: Message + Default>(
        &self,
        method: Method<Q, R>,
        request: Q,
    ) -> Outcome<R> {
        Ok(self.client.call(&method, &request).await?)
    }

    pub(crate) async fn revision(&self) -> Outcome<i64> {
        let request = super::dataset::get("revision".into());
        let response = self.call(norn_client::method::RANGE, request).await?;

        Ok(response.header.map_or(0, |header| header.revision))
    }

    /// Returns what `operation` costs the servers.
    pub(crate) async fn measure<T>(
        &self,
        operation: impl Future<Output = Outcome<T>>,
    ) -> Outcome<Cost> {
        let meter = Meter::start(self.measured_pids()).await?;
        let mut probe = None;
        if self.pass.is_probed {
            probe = Some(Probe::start(self.options.clone(), self.measured_pids()).await);
        }

        // The result may hold connections, and closing them is not a part of the operation.
        let _result = operation.await?;

        let cost = meter.finish().await?;
        let longest_wait = probe.map(Probe::finish).transpose()?.unwrap_or_default();
        Ok(Cost { longest_wait, ..cost })
    }

    /// Measures `count` concurrent calls. Each gets its number.
    pub(crate) async fn measure_calls<T>(
        &self,
        count: usize,
        call: impl AsyncFn(usize) -> Outcome<T>,
    ) -> Outcome<Cost> {
        self.measure(concurrently(count, call)).await
    }

    /// Measures `count` calls, one after the other.
    pub(crate) async fn measure_repeated(
        &self,
        count: usize,
        call: impl AsyncFn() -> Outcome,
    ) -> Outcome<Cost> {
        self.measure(async {
            for _ in 0..count {
                call().await?;
            }
            Ok(())
        })
        .await
    }

    /// Measures the servers while no client sends anything.
    pub(crate) async fn measure_idle(&self, duration: Duration) -> Outcome<Cost> {
        self.measure(async {
            tokio::time::sleep(duration.div_f64(self.shrink as f64)).await;
            Ok(())
        })
        .await
    }

    /// Stops the members in order, if they are running.
    pub(crate) async fn stop(&mut self) -> Outcome {
        // A stopping member waits for its clients, and a client needs this thread to disconnect.
        self.client = self.new_client()?;
        settle(&self.cluster.pids()).await?;

        self.cluster.stop();
        Ok(())
    }

    /// Stops the members, and returns their cost from the signal until they have exited. The memory
    /// is that at the signal, because the kernel forgets the peak of a process that has exited.
    pub(crate) async fn measure_stop(&mut self) -> Outcome<Cost> {
        self.client = self.new_client()?;
        let pids = self.cluster.pids();
        let cpu_before = settle(&pids).await? + process::children_cpu_time()?;
        let peak_bytes = rss_sum(&pids);

        self.cluster.stop();

        let cpu = process::children_cpu_time()?.saturating_sub(cpu_before);
        Ok(Cost { cpu, peak_bytes, ..Cost::default() })
    }

    /// Starts the stopped members, and returns their cost until the first read.
    pub(crate) async fn measure_start(&mut self) -> Outcome<Cost> {
        self.cluster.start_members()?;
        self.revision().await?;

        Ok(Meter::since_launch(self.cluster.pids()).finish().await?)
    }

    fn measured_pids(&self) -> Vec<u32> {
        let mut pids = match self.setup {
            Setup::TcpGateway => Vec::new(),
            _ => self.cluster.pids(),
        };
        pids.extend(self.proxy.iter().map(|(process, _)| process.pid()));
        pids
    }
}

impl Drop for Trial {
    /// An orderly stop would wait for the clients' connections.
    fn drop(&mut self) {
        for member in 0..self.cluster.endpoints().len() {
            self.cluster.kill(member);
        }
    }
}

/// Makes `count` calls, a few at a time. Each gets its number.
pub(crate) async fn concurrently<T>(
    count: usize,
    call: impl AsyncFn(usize) -> Outcome<T>,
) -> Outcome {
    let calls = stream::iter(0..count).map(|index| call(index)).buffer_unordered(IN_FLIGHT);
    calls.try_for_each(async |_| Ok(())).await
}

/// Returns the flags of a member, and writes the files that they name.
fn member_flags(setup: &Setup, dir: &Path) -> Outcome<Vec<String>> {
    match setup {
        Setup::MutualTls(key_type) => {
            let (cert, key) = production::self_signed_certificate(dir, key_type)?;
            Ok(production::mutual_tls_flags("", &cert, &key).into())
        }
        Setup::Jwt { method, generate } => {
            let key = dir.join("jwt.key");
            let text = production::run(Command::new("openssl").args(generate.split(' ')))?;
            std::fs::write(&key, text)?;

            let token = format!("--auth-token=jwt,priv-key={},sign-method={method}", key.display());
            Ok(vec![token, "--bcrypt-cost=4".to_owned()])
        }
        _ => Ok(Vec::new()),
    }
}

fn start_proxy(
    binary: &Path,
    setup: &Setup,
    member: &str,
    dir: &Path,
) -> Outcome<Option<(ServerProcess, Port)>> {
    let mut command = server_command(binary);
    match setup {
        Setup::GrpcProxy => {
            command.args(["grpc-proxy", "start", "--data-dir"]).arg(dir.join("proxy"))
        }
        Setup::TcpGateway => command.args(["gateway", "start"]),
        _ => return Ok(None),
    };

    let port = Port::reserve().map_err(BenchError::NoFreePort)?;
    command.arg(format!("--endpoints={member}")).arg(format!("--listen-addr={}", port.address()));

    let process = ServerProcess::spawn(&mut command).map_err(BenchError::Proxy)?;
    Ok(Some((process, port)))
}

async fn enable_auth(client: &Client) -> Outcome {
    client.add_user("root", PASSWORD).await?;
    client.add_role("root").await?;
    client.grant_role("root", "root").await?;

    Ok(client.enable_auth().await?)
}
