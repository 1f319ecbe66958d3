//! Certificates, kubeconfigs and command lines, all made by kubeadm.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::command::run;

use crate::control_plane::machines::{self, address};

const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Kubeadm {
    program: PathBuf,
    /// Directory for all files of kubeadm.
    dir: PathBuf,
}

impl Kubeadm {
    pub(crate) fn prepare(programs: &Path, dir: &Path) -> Kubeadm {
        let kubeadm = Kubeadm { program: programs.join("kubeadm"), dir: dir.to_owned() };
        let version = kubeadm.run(1, &["version", "-o", "short"]);
        for machine in 1..=machines::COUNT {
            let config = kubeadm.config(machine, version.trim());
            std::fs::write(kubeadm.config_path(machine), config).expect("a file");
        }
        kubeadm.phase(1, &["certs", "all"]);
        let conf = kubeadm.dir.join("conf").display().to_string();
        kubeadm.phase(1, &["kubeconfig", "all", "--kubeconfig-dir", &conf]);
        kubeadm
    }

    pub(crate) fn pki(&self, file: &str) -> String {
        self.dir.join("pki").join(file).display().to_string()
    }

    pub(crate) fn kubeconfig(&self, name: &str) -> PathBuf {
        self.dir.join("conf").join(name)
    }

    /// Arguments of etcd, as its static pod on this machine has them.
    pub(crate) fn store_args(&self, machine: usize) -> Vec<String> {
        self.manifest_args(machine, &["etcd", "local"], "etcd")
    }

    /// Arguments of `kube-apiserver`, `kube-controller-manager` or `kube-scheduler`.
    pub(crate) fn component_args(&self, component: &str) -> Vec<String> {
        let phase = component.trim_start_matches("kube-");
        self.manifest_args(1, &["control-plane", phase], component)
    }

    fn manifest_args(&self, machine: usize, phase: &[&str], name: &str) -> Vec<String> {
        self.phase(machine, &[phase, &["--dry-run"]].concat());
        let manifests = self.dry_run_dir(machine);
        let file = manifests.join(format!("{name}.yaml"));
        let text = std::fs::read_to_string(&file).unwrap_or_else(|e| panic!("{file:?}: {e}"));
        let conf = self.dir.join("conf").display().to_string();
        let command = text.lines().skip_while(|line| line.trim() != "- command:").skip(2);
        command
            .map_while(|line| line.strip_prefix("    - "))
            .map(|argument| argument.replace("/etc/kubernetes", &conf))
            .collect()
    }

    fn phase(&self, machine: usize, args: &[&str]) -> String {
        let config = self.config_path(machine).display().to_string();
        self.run(machine, &[&["init", "phase"], args, &["--config", &config]].concat())
    }

    fn run(&self, machine: usize, args: &[&str]) -> String {
        let dry_run_dir = self.dry_run_dir(machine);
        std::fs::create_dir_all(&dry_run_dir).expect("a directory");
        let mut command = Command::new(&self.program);
        run(command.args(args).env("KUBEADM_INIT_DRYRUN_DIR", dry_run_dir), TIMEOUT).ok()
    }

    fn dry_run_dir(&self, machine: usize) -> PathBuf {
        self.dir.join(format!("manifests-{machine}"))
    }

    fn config_path(&self, machine: usize) -> PathBuf {
        self.dir.join(format!("kubeadm-{machine}.yaml"))
    }

    fn config(&self, machine: usize, version: &str) -> String {
        let dir = self.dir.display();
        let names: Vec<String> = (1..=machines::COUNT).map(address).collect();
        let names = format!("{names:?}");
        format!(
            "apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {address}, bindPort: 6443}}
nodeRegistration: {{name: cp{machine}, criSocket: \"unix://{dir}/cri.sock\"}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: {version}
certificatesDir: {dir}/pki
networking: {{serviceSubnet: 10.96.0.0/12, podSubnet: 10.128.0.0/9}}
etcd:
  local:
    dataDir: {dir}/data/cp{machine}
    serverCertSANs: {names}
    peerCertSANs: {names}
",
            address = address(machine),
        )
    }
}
