//! The control plane: apiserver, controller manager and scheduler on the first machine, and the
//! store on all three.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::control_plane::api::{ApiClient, ApiserverAccess};
use crate::control_plane::kubeadm::Kubeadm;
use crate::control_plane::programs::Program;
use crate::control_plane::store::{self, StoreCluster};
use crate::control_plane::{Options, machines, wait_for};

/// Time allowed for the apiserver to pass /readyz, with a store that starts at the same time.
const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// Time allowed for controllers, scheduler and nodes to bring objects to their desired state.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Secrets are encrypted before they reach the store.
const ENCRYPTION: &str = "apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - aescbc: {keys: [{name: key1, secret: bm90IGEgcmVhbCBzZWNyZXQsIG9ubHkgMzIgYnl0ZXM=}]}
  - identity: {}
";

/// Time to live of events, in seconds. `COMPACTION_SECONDS`: time between two compactions. By
/// default, these are an hour and five minutes.
pub(crate) const EVENT_SECONDS: u64 = 20;
pub(crate) const COMPACTION_SECONDS: u64 = 15;
/// Quota of the store. It can be filled within seconds.
pub(crate) const QUOTA_BYTES: u64 = 128 << 20;

/// The names of kubeadm's static pods.
pub(crate) const COMPONENTS: [&str; 4] =
    ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

pub(crate) struct ControlPlane {
    pub kubectl: PathBuf,
    pub store: StoreCluster,
    pub access: Arc<ApiserverAccess>,
    pub api: ApiClient,
    apiserver: Program,
    controllers: [Program; 2],
    pub dir: TempDir,
}

impl ControlPlane {
    pub(crate) fn prepare(options: Options) -> ControlPlane {
        machines::create_network();
        let dir = tempfile::Builder::new().prefix("norn-test-").tempdir().expect("a directory");
        let logs = dir.path().join("logs");
        std::fs::create_dir(&logs).expect("a directory");

        let kubeadm = Kubeadm::prepare(&options.kubernetes, dir.path());
        let flags = [format!("--quota-backend-bytes={QUOTA_BYTES}")];
        let store = StoreCluster::new(options.store(), &kubeadm, dir.path(), &logs, &flags);

        let program = |name: &str| {
            let binary = options.kubernetes.join(name);
            Program::new(name, 1, &binary, kubeadm.component_args(name), &logs)
        };
        let mut apiserver = program("kube-apiserver");
        let encryption = dir.path().join("encryption.yaml");
        std::fs::write(&encryption, ENCRYPTION).expect("a file");
        apiserver.set_flag("encryption-provider-config", &encryption.display().to_string());
        apiserver.set_flag("event-ttl", &format!("{EVENT_SECONDS}s"));
        apiserver.set_flag("etcd-compaction-interval", &format!("{COMPACTION_SECONDS}s"));

        let mut controllers = [program("kube-controller-manager"), program("kube-scheduler")];
        for controller in &mut controllers {
            // The default of 20 calls per second would slow the tests down.
            controller.set_flag("kube-api-qps", "300");
            controller.set_flag("kube-api-burst", "600");
        }

        let address = format!("{}:6443", machines::address(1));
        let access =
            ApiserverAccess::from_kubeconfig(&kubeadm.kubeconfig("super-admin.conf"), address);
        let access = access.unwrap_or_else(|e| panic!("kubeadm's files: {e}"));
        let kubectl = options.kubernetes.join("kubectl");
        ControlPlane {
            kubectl,
            store,
            api: ApiClient::new(&access),
            access,
            apiserver,
            controllers,
            dir,
        }
    }

    /// The first member and the apiserver start together, as kubelet starts static pods.
    pub(crate) async fn start(&mut self) -> Result<(), String> {
        self.store.init();
        self.apiserver.start();
        self.wait_ready().await?;
        for controller in &mut self.controllers {
            controller.start();
        }
        Ok(())
    }

    async fn wait_ready(&mut self) -> Result<(), String> {
        wait_for("the apiserver", READY_TIMEOUT, async || {
            self.apiserver.restart_if_exited();
            let response = self.api.get("/readyz").await?;
            if response.is_success() { Ok(()) } else { Err(response.body.to_string()) }
        })
        .await
    }

    /// Restarts the apiserver with the addresses of all members. Its caches are lost.
    pub(crate) async fn restart_apiserver(&mut self) -> Result<(), String> {
        self.apiserver.set_flag("etcd-servers", &store::endpoints());
        self.apiserver.kill();
        self.apiserver.start();
        self.wait_ready().await
    }

    /// Waits until a field of an object, given as a JSON pointer, has a value.
    pub(crate) async fn wait_field(
        &mut self,
        path: &str,
        pointer: &str,
        value: &Value,
    ) -> Result<(), String> {
        wait_for(&format!("{value} in {pointer} of {path}"), SETTLE_TIMEOUT, async || {
            self.restart_exited();
            let response = self.api.get(path).await?;
            let found = response.body.pointer(pointer).unwrap_or(&Value::Null);
            if found == value { Ok(()) } else { Err(format!("{found} {}", response.message())) }
        })
        .await
    }

    /// Restarts the apiserver and the controllers if they have exited. Controllers exit when they
    /// lose their lease.
    pub(crate) fn restart_exited(&mut self) {
        self.apiserver.restart_if_exited();
        for controller in &mut self.controllers {
            controller.restart_if_exited();
        }
    }

    /// Starts the programs that have a manifest on their machine, and stops the others.
    pub(crate) fn run_static_pods(&mut self, has_manifest: impl Fn(usize, &str) -> bool) {
        for controller in &mut self.controllers {
            // Each start would wait 15 s for the lease of the previous process.
            controller.set_flag("leader-elect", "false");
        }
        let members = self.store.members.iter_mut().map(|member| (COMPONENTS[0], member));
        let others = std::iter::once(&mut self.apiserver).chain(&mut self.controllers);
        for (name, program) in members.chain(COMPONENTS[1..].iter().copied().zip(others)) {
            match (has_manifest(program.machine, name), program.is_started()) {
                (true, false) => program.start(),
                // After SIGTERM, the apiserver would wait a minute for its open watches.
                (false, true) => program.kill(),
                _ => {}
            }
        }
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// Last lines of all logs.
    pub(crate) fn log_tails(&self) -> String {
        let programs = self.store.members.iter().chain([&self.apiserver]).chain(&self.controllers);
        let tails: Vec<String> =
            programs.map(|program| format!("--- {}\n{}", program.name, program.tail())).collect();
        tails.join("\n")
    }
}
