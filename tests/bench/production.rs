//! The loads of production clusters, sent by etcd's own `benchmark` program: larger values,
//! moderate rates, and three members with mutual TLS.

use std::path::Path;
use std::process::Command;

use norn_load::process;

use crate::error::BenchError;
use crate::local_cluster::{Launch, LocalCluster};

pub(crate) struct Workload {
    pub name: &'static str,
    /// The size of the values that it puts. `None` for gets.
    value_bytes: Option<usize>,
    requests: u32,
    clients: u32,
    /// Requests per second, or 0 for a closed loop.
    rate: u32,
}

const fn puts(name: &'static str, value_bytes: usize, requests: u32) -> Workload {
    Workload { name, value_bytes: Some(value_bytes), requests, clients: 100, rate: 0 }
}

/// They run in this order on one cluster, so the first also warms it up.
pub(crate) const SECURE_CLUSTER: [Workload; 5] = [
    puts("three members, mTLS: put of 256 B", 256, 40_000),
    Workload { value_bytes: None, ..puts("three members, mTLS: get", 0, 40_000) },
    Workload { clients: 1, ..puts("three members, mTLS: put, one client", 256, 3_000) },
    Workload { rate: 200, ..puts("three members, mTLS: put of 2 kB, 200 a second", 2_000, 2_000) },
    puts("three members, mTLS: put of 20 kB", 20_000, 12_000),
];

pub(crate) const ONE_MEMBER: [Workload; 2] = [
    puts("put of 20 kB", 20_000, 25_000),
    Workload { clients: 8, ..puts("put of 1 MB, 8 clients", 1_000_000, 600) },
];

/// The key that the gets read.
pub(crate) const READ_KEY: &str = "read";
const CONNECTIONS_MAX: u32 = 10;

pub(crate) const P256_KEY: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
pub(crate) const CERT_FILE: &str = "cert.pem";
pub(crate) const KEY_FILE: &str = "key.pem";

/// The result of one workload. All times are in microseconds.
pub(crate) struct Measurement {
    /// The CPU time of all members per request.
    pub cpu_us: f64,
    /// The latencies are `None` if `benchmark` has not printed them.
    pub p50_us: Option<f64>,
    pub p99_us: Option<f64>,
}

/// A cluster, and the flags with which `benchmark` reaches it.
pub(crate) struct Target {
    pub servers: LocalCluster,
    flags: Vec<String>,
}

impl Target {
    pub(crate) fn one_member(binary: &Path, dir: &Path) -> Result<Target, BenchError> {
        let servers = LocalCluster::start(binary, dir, 1)?;
        let flags = vec![format!("--endpoints={}", servers.endpoints().join(","))];
        Ok(Target { servers, flags })
    }

    /// One self-signed certificate is the CA, and identifies all members and clients.
    pub(crate) fn secure_cluster(binary: &Path, dir: &Path) -> Result<Target, BenchError> {
        std::fs::create_dir_all(dir)?;
        let (cert, key) = self_signed_certificate(dir, P256_KEY)?;

        let flags = ["", "peer-"].into_iter().flat_map(|side| mutual_tls_flags(side, &cert, &key));
        let launch = Launch { flags: flags.collect(), has_peer_tls: true, ..Launch::default() };
        let servers = LocalCluster::launch(binary, dir, 3, launch)?;

        let flags = vec![
            format!("--endpoints={}", servers.secure_endpoints().join(",")),
            format!("--cacert={cert}"),
            format!("--cert={cert}"),
            format!("--key={key}"),
        ];
        Ok(Target { servers, flags })
    }

    /// Runs a workload once.
    pub(crate) fn measure(
        &self,
        benchmark: &Path,
        workload: &Workload,
    ) -> Result<Measurement, BenchError> {
        let Workload { name, value_bytes, requests, clients, rate } = *workload;
        let mut command = Command::new(benchmark);
        match value_bytes {
            Some(bytes) => command
                .args(["put", "--key-size=16", "--key-space-size=1000000"])
                .arg(format!("--val-size={bytes}")),
            None => command.args(["range", READ_KEY]),
        };
        command.args(&self.flags).args([
            format!("--total={requests}"),
            format!("--rate={rate}"),
            format!("--clients={clients}"),
            format!("--conns={}", clients.min(CONNECTIONS_MAX)),
        ]);
        // Without this flag, latencies are rounded to 100 microseconds.
        command.arg("--precise");

        let pids = self.servers.pids();
        let before = process::cpu_sum(&pids);
        let report = run(&mut command)?;
        let cpu = process::cpu_sum(&pids).saturating_sub(before);
        if let Some((_, errors)) = report.split_once("Error distribution:") {
            return Err(BenchError::Program { name: name.into(), output: errors.trim().into() });
        }

        Ok(Measurement {
            cpu_us: cpu.as_secs_f64() * 1e6 / f64::from(requests),
            p50_us: percentile_micros(&report, 50),
            p99_us: percentile_micros(&report, 99),
        })
    }
}

/// Writes a certificate for 127.0.0.1 and its key into `dir`, and returns their paths. `key_type`
/// is the argument of `openssl req -newkey`.
pub(crate) fn self_signed_certificate(
    dir: &Path,
    key_type: &str,
) -> Result<(String, String), BenchError> {
    let cert = dir.join(CERT_FILE).display().to_string();
    let key = dir.join(KEY_FILE).display().to_string();

    run(Command::new("openssl")
        .args(["req", "-x509", "-nodes", "-newkey"])
        .args(key_type.split(' '))
        .args(["-subj", "/CN=nornbench", "-addext", "subjectAltName=IP:127.0.0.1"])
        .args(["-out", &cert, "-keyout", &key]))?;
    Ok((cert, key))
}

/// The flags of a member whose certificate is also the CA. `side` is empty, or `peer-`.
pub(crate) fn mutual_tls_flags(side: &str, cert: &str, key: &str) -> [String; 4] {
    [
        format!("--{side}cert-file={cert}"),
        format!("--{side}key-file={key}"),
        format!("--{side}trusted-ca-file={cert}"),
        format!("--{side}client-cert-auth"),
    ]
}

/// Reads a latency from the report of `benchmark`, which has lines such as `99% in 0.25 secs.`
fn percentile_micros(report: &str, percent: u32) -> Option<f64> {
    let prefix = format!("{percent}% in ");
    let latency = report.lines().find_map(|line| line.trim().strip_prefix(prefix.as_str()))?;
    let seconds: f64 = latency.strip_suffix(" secs.")?.parse().ok()?;
    Some(seconds * 1e6)
}

/// Runs a program, and returns its standard output.
pub(crate) fn run(command: &mut Command) -> Result<String, BenchError> {
    let binary = Path::new(command.get_program()).to_owned();
    let name = binary.display().to_string();
    let output = command.output().map_err(|source| BenchError::Spawn { binary, source })?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        let output = text.lines().last().unwrap_or("it has failed").to_owned();
        return Err(BenchError::Program { name, output });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_read_from_the_report() {
        let report = "  50% in 6.25e-02 secs.\n  99% in 0.25 secs.\n  99.9% in 2 secs.\n";
        assert_eq!(percentile_micros(report, 50), Some(62_500.0));
        assert_eq!(percentile_micros(report, 99), Some(250_000.0));
        assert_eq!(percentile_micros(report, 9), None);
    }
}
