//! A host with the production configuration: its member, its settings, and what it reports.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use norn_faults::relay::{Link, Relay};
use norn_membership::{Advice, Remedy};
use norn_tests::port::Port;
use norn_tests::{Server, ServerSetup, http};

use super::poll::{TIMEOUT, until, within};

const PRODUCTION: &str = include_str!("../../../deploy/systemd/nornd.yml");

pub(crate) struct Host {
    pub server: Server,
    /// The CA whose client certificates the member requires, and accepts as logins.
    pub client_ca: Option<String>,
    /// Further lines under `peer-transport-security`.
    pub peer_tls: String,
    metrics_port: Port,
    /// The network in front of the peer port, if it has a delay.
    relay: Option<Relay>,
    /// The directory that stands for `/etc/norn`.
    pub etc: PathBuf,
    /// Keys that replace those of the production configuration, or are added to it.
    settings: BTreeMap<String, String>,
}

impl Host {
    pub(crate) fn new(name: &str, etc: &Path, delay: Duration) -> Host {
        let mut server = Server::prepare(ServerSetup { name: name.into(), ..Default::default() });
        let config_file = server.dir().join("nornd.yml");
        server.setup.flags.push(format!("--config-file={}", config_file.display()));

        let link = Link { delay, ..Link::default() };
        let relay = (!delay.is_zero()).then(|| Relay::start(&server.peer_address(), link).unwrap());

        let metrics_port = Port::reserve().unwrap();
        let settings = BTreeMap::new();
        let mut host = Host {
            server,
            client_ca: None,
            peer_tls: String::new(),
            metrics_port,
            relay,
            etc: etc.to_owned(),
            settings,
        };

        host.set("name", name);
        host.set("data-dir", host.data_dir().display());
        host.set("listen-client-urls", host.client_url());
        host.set("listen-metrics-urls", host.metrics_port.url());
        host.set("bcrypt-cost", 4);
        if host.relay.is_some() {
            host.set_urls();
        }

        host
    }

    /// Sets the URLs that `auto` and `join` derive from the list.
    pub(crate) fn set_urls(&mut self) {
        self.set("advertise-client-urls", self.client_url());
        self.set("initial-advertise-peer-urls", self.peer_url());
        self.set("listen-peer-urls", format!("https://{}", self.server.peer_address()));
    }

    pub(crate) fn set(&mut self, key: &str, value: impl ToString) {
        self.settings.insert(key.to_owned(), value.to_string());
    }

    pub(crate) fn unset(&mut self, key: &str) {
        self.settings.remove(key);
    }

    /// Sets every `--key=value` of a printed text.
    pub(crate) fn set_flags(&mut self, text: &str) {
        let flags = text.split_whitespace().filter_map(|word| word.strip_prefix("--"));

        for (key, value) in flags.filter_map(|flag| flag.split_once('=')) {
            self.set(key, value.trim_end_matches('.'));
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.server.setup.name
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.server.data_dir()
    }

    pub(crate) fn client_url(&self) -> String {
        format!("https://{}", self.server.client_address())
    }

    pub(crate) fn peer_url(&self) -> String {
        let address = self.relay.as_ref().map_or(self.server.peer_address(), Relay::address);
        format!("https://{address}")
    }

    pub(crate) fn metrics_address(&self) -> String {
        self.metrics_port.address()
    }

    /// Its entry in `--initial-cluster`.
    pub(crate) fn entry(&self) -> String {
        format!("{}={}", self.name(), self.peer_url())
    }

    pub(crate) fn launch(&mut self) {
        self.write_config();
        self.server.launch();
    }

    pub(crate) fn start(&mut self) {
        self.launch();
        self.server.wait_ready();
    }

    /// Starts a member that must exit, and returns its error. If its peers are slow to respond, the
    /// error says to start it again.
    #[track_caller]
    pub(crate) fn start_until_refused_with(&mut self, text: &str) -> String {
        until(text, || {
            self.launch();
            Some(self.wait_for_fatal_error()).filter(|error| error.contains(text))
        })
    }

    /// Starts a member whose files are unusable, and returns what it says. With `auto` and `join`,
    /// it must stay up.
    #[track_caller]
    pub(crate) fn start_unusable(&mut self, text: &str) -> String {
        let state = self.settings.get("initial-cluster-state").map(String::as_str);
        if matches!(state, Some("new" | "existing")) {
            return self.start_until_refused_with(text);
        }

        self.launch();
        self.wait_for_advice_text(text)
    }

    #[track_caller]
    pub(crate) fn wait_for_advice_text(&self, text: &str) -> String {
        until(text, || Some(self.advice()?.to_string()).filter(|advice| advice.contains(text)))
    }

    pub(crate) fn wait_for_fatal_error(&mut self) -> String {
        let line = self.server.wait_log("\"level\":\"fatal\"");
        assert!(!self.server.wait_exit(TIMEOUT).success());

        let record: serde_json::Value = serde_json::from_str(&line).unwrap();
        record["error"].as_str().unwrap().to_owned()
    }

    fn write_config(&self) {
        let is_replaced = |line: &&str| {
            line.split_once(':').is_some_and(|(key, _)| self.settings.contains_key(key))
        };
        let kept: Vec<&str> = PRODUCTION.lines().filter(|line| !is_replaced(line)).collect();

        let mut config = kept.join("\n").replace("peer-ca.pem", "peer-ca.crt");
        config = config.replace("/etc/norn/tls", "/etc/norn");
        config = config.replace("/etc/norn", self.etc.to_str().unwrap());

        let section = "peer-transport-security:\n";
        config = config.replace(section, &format!("{section}{}", self.peer_tls));
        if let Some(ca) = &self.client_ca {
            let section = "client-transport-security:\n";
            let mutual_tls =
                format!("{section}  trusted-ca-file: {ca}\n  client-cert-auth: true\n");
            config = config.replace(section, &mutual_tls);
        }
        for (key, value) in &self.settings {
            config += &format!("\n{key}: {value}");
        }

        fs::write(self.server.dir().join("nornd.yml"), config).unwrap();
    }

    /// Stops the member, if it runs.
    pub(crate) fn stop(&mut self) {
        if self.server.is_running() {
            self.server.terminate();
        }
        self.server.kill();
    }

    /// Kills the member, and takes its volume away. Returns where that is kept.
    pub(crate) fn unmount(&mut self, label: &str) -> PathBuf {
        self.server.kill();

        let volume = self.server.dir().join(label);
        fs::rename(self.data_dir(), &volume).unwrap();
        volume
    }

    /// Puts a volume in place of the data directory. Returns where the hidden directory is kept.
    pub(crate) fn mount(&self, volume: &Path) -> PathBuf {
        let hidden = PathBuf::from(format!("{}-hides", volume.display()));

        if self.data_dir().exists() {
            fs::rename(self.data_dir(), &hidden).unwrap();
        }
        fs::rename(volume, self.data_dir()).unwrap();

        hidden
    }

    /// The body of a page on the metrics port. `None`: the member does not respond.
    pub(crate) fn get(&self, path: &str) -> Option<String> {
        let response = http::try_exchange(&self.metrics_address(), "GET", path, &[], TIMEOUT);
        Some(response.ok()?.text())
    }

    /// The value of a metric without labels.
    pub(crate) fn metric(&self, name: &str) -> Option<f64> {
        let page = self.get("/metrics")?;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;

        value.parse().ok()
    }

    #[track_caller]
    pub(crate) fn wait_for_metric(&self, name: &str, value: f64) {
        let what = format!("{name} of {} to be {value}", self.name());
        until(&what, || self.metric(name).filter(|found| *found == value));
    }

    pub(crate) fn advice(&self) -> Option<Advice> {
        serde_json::from_str(&self.get("/norn/advice")?).ok()?
    }

    #[track_caller]
    pub(crate) fn wait_for_advice(&self, remedy: Remedy) -> Advice {
        self.wait_for_advice_with(remedy, "")
    }

    /// Waits for advice of this kind whose text contains `text`.
    #[track_caller]
    pub(crate) fn wait_for_advice_with(&self, remedy: Remedy, text: &str) -> Advice {
        let matches =
            |advice: &Advice| advice.remedy == remedy && advice.to_string().contains(text);
        let found = within(|| self.advice().filter(matches));

        found.unwrap_or_else(|| {
            panic!("{} does not advise {remedy:?} with {text:?}: {:#?}", self.name(), self.advice())
        })
    }
}
