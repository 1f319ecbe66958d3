//! Resource usage of processes, read from `/proc`, and the servers that a comparison starts and
//! stops.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::error::BenchError;

/// User and system time that a process has used so far.
pub fn cpu_time(pid: u32) -> Option<Duration> {
    read_cpu_time(&format!("/proc/{pid}/stat"))
}

fn read_cpu_time(file: &str) -> Option<Duration> {
    let stat = std::fs::read_to_string(file).ok()?;
    // Count fields 14 and 15 from after the name, which is in parentheses and may contain anything.
    let rest = stat.rsplit_once(')')?.1;
    let ticks: u64 =
        rest.split_whitespace().skip(11).take(2).filter_map(|t| t.parse::<u64>().ok()).sum();
    let per_second = rustix::param::clock_ticks_per_second();
    Some(Duration::from_nanos(ticks * (1_000_000_000 / per_second)))
}

/// User and system time of each thread of these processes, by thread ID.
pub fn thread_cpu(pids: &[u32]) -> BTreeMap<u32, Duration> {
    let tasks = pids.iter().filter_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")).ok());
    let each = tasks.flatten().flatten().filter_map(|task| {
        let number = task.file_name().to_str()?.parse().ok()?;
        Some((number, read_cpu_time(task.path().join("stat").to_str()?)?))
    });
    each.collect()
}

/// CPU time of the busiest thread since `before`.
pub fn busiest_thread_cpu(pids: &[u32], before: &BTreeMap<u32, Duration>) -> Duration {
    let since = |(number, now): (u32, Duration)| {
        now.saturating_sub(before.get(&number).copied().unwrap_or_default())
    };
    thread_cpu(pids).into_iter().map(since).max().unwrap_or_default()
}

pub fn cpu_sum(pids: &[u32]) -> Duration {
    pids.iter().filter_map(|&pid| cpu_time(pid)).sum()
}

/// Resident memory of a process in bytes.
pub fn rss(pid: u32) -> Option<u64> {
    status_field(pid, "VmRSS:").map(|kib| kib * 1024)
}

/// The number in a line of `/proc/PID/status`.
pub fn status_field(pid: u32, name: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

pub fn rss_sum(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|&pid| rss(pid)).sum()
}

/// Bytes that a process has caused to be written to disk.
fn written_bytes(pid: u32) -> Option<u64> {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    io.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok()
}

pub fn written_sum(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|&pid| written_bytes(pid)).sum()
}

/// Ports below Linux's ephemeral range. A port in that range could be taken by any outgoing
/// connection before the server binds it, or while the server is down.
const PORTS: std::ops::Range<u32> = 13_000..32_000;

/// A local URL with a port that is free at the moment.
fn free_url(scheme: &str) -> Result<String, BenchError> {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    // Concurrent runs have similar PIDs, and start far apart.
    let (count, start) = (PORTS.end - PORTS.start, std::process::id() % 10_007 * 1_009);
    let next = |_| PORTS.start + (start + TRIED.fetch_add(1, Ordering::Relaxed)) % count;
    let is_free = |port: &u32| TcpListener::bind(format!("127.0.0.1:{port}")).is_ok();
    let port = PORTS.map(next).find(is_free).ok_or(BenchError::NoFreePort)?;
    Ok(format!("{scheme}://127.0.0.1:{port}"))
}

/// Fetches a server's metrics page.
pub fn metrics(endpoint: &str) -> std::io::Result<String> {
    let address = endpoint.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address)?;
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut page = Vec::new();
    stream.read_to_end(&mut page)?;
    Ok(String::from_utf8_lossy(&page).into_owned())
}

/// Metrics that count missed heartbeats and lost leaders.
const INSTABILITY_METRICS: [&str; 2] =
    ["etcd_server_leader_changes_seen_total", "etcd_server_heartbeat_send_failures_total"];

/// Line in the metrics of a leader.
const IS_LEADER_LINE: &str = "etcd_server_is_leader 1";

/// Number of times that servers lost a leader or failed to send a heartbeat.
pub fn count_leader_instability(endpoints: &[String]) -> Result<f64, BenchError> {
    let mut sum = 0.0;
    for endpoint in endpoints {
        let page = metrics(endpoint)
            .map_err(|source| BenchError::Metrics { endpoint: endpoint.clone(), source })?;
        let values = page.lines().filter_map(|line| line.split_once(' '));
        let missed = values.filter(|(name, _)| INSTABILITY_METRICS.contains(name));
        sum += missed.filter_map(|(_, value)| value.parse::<f64>().ok()).sum::<f64>();
    }
    Ok(sum)
}

/// An etcd-compatible server or cluster, with temporary data directories. Dropping it kills all
/// members.
pub struct LocalCluster {
    binary: PathBuf,
    dir: PathBuf,
    members: Vec<Member>,
    launch: Launch,
}

/// Starts a proxy for a peer URL, and returns the proxy's URL.
pub type PeerProxy = Box<dyn Fn(&str) -> std::io::Result<String> + Send>;

/// How the members are started.
#[derive(Default)]
pub struct Launch {
    /// A program with its arguments that executes the server in its own process.
    pub wrapper: Vec<String>,
    pub flags: Vec<String>,
    pub peer_proxy: Option<PeerProxy>,
    /// Whether the peer URLs are `https`. `flags` must name the certificates.
    pub has_peer_tls: bool,
}

struct Member {
    name: String,
    client: String,
    /// URL for clients with TLS.
    secure: String,
    peer: String,
    /// The URL at which the other members reach `peer`.
    advertised_peer: String,
    child: Option<Child>,
}

impl Member {
    fn new(name: &str, launch: &Launch) -> Result<Member, BenchError> {
        let peer = free_url(if launch.has_peer_tls { "https" } else { "http" })?;
        let advertised_peer = match &launch.peer_proxy {
            Some(start) => start(&peer).map_err(BenchError::Proxy)?,
            None => peer.clone(),
        };
        Ok(Member {
            name: name.to_owned(),
            client: free_url("http")?,
            secure: free_url("https")?,
            peer,
            advertised_peer,
            child: None,
        })
    }
}

/// Store quota in bytes: the highest that etcd recommends. Five million keys do not fit in etcd's
/// default of 2 GB.
const QUOTA_BYTES: &str = "8589934592";
const READY_TIMEOUT: Duration = Duration::from_secs(60);

impl LocalCluster {
    pub fn start(binary: &Path, dir: &Path, nodes: usize) -> Result<Self, BenchError> {
        Self::launch(binary, dir, nodes, Launch::default())
    }

    pub fn launch(
        binary: &Path,
        dir: &Path,
        nodes: usize,
        launch: Launch,
    ) -> Result<Self, BenchError> {
        let mut members = Vec::new();
        for i in 0..nodes {
            members.push(Member::new(&format!("n{i}"), &launch)?);
        }
        let mut servers = Self { binary: binary.to_owned(), dir: dir.to_owned(), members, launch };
        servers.start_members()?;
        Ok(servers)
    }

    /// Starts another member, and waits until it serves clients. `add` gets its peer URL, and adds
    /// it to the cluster.
    pub fn join(
        &mut self,
        name: &str,
        add: impl FnOnce(&str) -> Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        let member = Member::new(name, &self.launch)?;
        add(&member.advertised_peer)?;
        self.members.push(member);
        self.start_members()
    }

    /// Starts all members that are not running, and waits until they serve clients.
    pub fn start_members(&mut self) -> Result<(), BenchError> {
        let cluster: Vec<String> =
            self.members.iter().map(|m| format!("{}={}", m.name, m.advertised_peer)).collect();
        let cluster = cluster.join(",");
        let (ready_tx, ready) = mpsc::channel();
        let is_new = self.members.iter().all(|member| member.child.is_none());
        let stopped = self.members.iter_mut().filter(|member| member.child.is_none());
        let mut started = 0;
        for member in stopped {
            started += 1;
            let wrapper = self.launch.wrapper.iter().map(Path::new);
            let mut words = wrapper.chain([self.binary.as_path()]);
            let mut command = Command::new(words.next().expect("there is a binary"));
            command.args(words).args(&self.launch.flags);
            // The variables of a real member, such as ETCD_WAL_DIR, would lead to its data.
            for (name, _) in std::env::vars_os() {
                if name.as_encoded_bytes().starts_with(b"ETCD_") {
                    command.env_remove(name);
                }
            }
            let mut child = command
                .args(["--name", &member.name, "--data-dir"])
                .arg(self.dir.join(&member.name))
                .args(["--initial-cluster-state", if is_new { "new" } else { "existing" }])
                .args([
                    "--auto-tls",
                    "--listen-client-urls",
                    &format!("{},{}", member.client, member.secure),
                    "--advertise-client-urls",
                    &member.client,
                ])
                .args([
                    "--listen-peer-urls",
                    &member.peer,
                    "--initial-advertise-peer-urls",
                    &member.advertised_peer,
                ])
                .args(["--initial-cluster", &cluster])
                .args(["--quota-backend-bytes", QUOTA_BYTES])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .spawn()
                .map_err(|source| BenchError::Spawn { binary: self.binary.clone(), source })?;
            let stderr = child.stderr.take().expect("stderr is piped");
            member.child = Some(child);
            let (ready_tx, name) = (ready_tx.clone(), member.name.clone());
            std::thread::spawn(move || report_readiness(stderr, name, &ready_tx));
        }
        let deadline = Instant::now() + READY_TIMEOUT;
        for _ in 0..started {
            let left = deadline.saturating_duration_since(Instant::now());
            ready.recv_timeout(left).map_err(|_| BenchError::NotReady)??;
        }
        Ok(())
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|m| m.client.clone()).collect()
    }

    /// Puts the leader first in the list of members.
    pub fn move_leader_first(&mut self) -> Result<(), BenchError> {
        for index in 0..self.members.len() {
            let endpoint = &self.members[index].client;
            let page = metrics(endpoint)
                .map_err(|source| BenchError::Metrics { endpoint: endpoint.clone(), source })?;
            if page.lines().any(|line| line == IS_LEADER_LINE) {
                self.members.swap(0, index);
                return Ok(());
            }
        }
        Err(BenchError::NoLeader)
    }

    /// URLs with TLS. Their certificates are self-signed.
    pub fn secure_endpoints(&self) -> Vec<String> {
        self.members.iter().map(|m| m.secure.clone()).collect()
    }

    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(|m| m.child.as_ref()).map(Child::id).collect()
    }

    /// The URL on which a member listens for its peers.
    pub fn peer_url(&self, member: usize) -> &str {
        &self.members[member].peer
    }

    /// Kills a member with SIGKILL, if it is running.
    pub fn kill(&mut self, member: usize) {
        if let Some(mut child) = self.members[member].child.take() {
            // Both fail only if it has exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Stops all members with SIGTERM, and with SIGKILL after ten seconds.
    pub fn stop(&mut self) {
        for child in self.members.iter_mut().filter_map(|m| m.child.as_mut()) {
            // The child has not been reaped yet, so its PID is still its own.
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
        for mut child in self.members.iter_mut().filter_map(|m| m.child.take()) {
            let deadline = Instant::now() + Duration::from_secs(10);
            while matches!(child.try_wait(), Ok(None)) {
                if Instant::now() > deadline {
                    let _ = child.kill();
                }
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }
}

/// Sends whether a member became ready or exited. Reads its log to the end, because a full pipe
/// would block the server.
fn report_readiness(
    stderr: ChildStderr,
    name: String,
    ready_tx: &mpsc::Sender<Result<(), BenchError>>,
) {
    let mut is_ready = false;
    let mut last = String::new();
    for line in BufReader::new(stderr).lines().map_while(Result::ok) {
        if !is_ready && line.contains("ready to serve client requests") {
            is_ready = true;
            let _ = ready_tx.send(Ok(()));
        }
        last = line;
    }
    if !is_ready {
        let _ = ready_tx.send(Err(BenchError::Exited { member: name, last_log_line: last }));
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.stop();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
