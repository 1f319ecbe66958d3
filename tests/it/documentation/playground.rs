//! The playground in a browser: mouse clicks, and a link that restores the same moment. Skipped
//! without the page (built by `sim/browser/build`) or Chromium.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use norn_tests::poll::until;
use norn_tests::websocket::{ServerMessage, WebSocket};
use serde_json::{Value, json};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/wasm/playground.html");
/// Index of the leader with the highest term. -1: there is none.
const LEADER_JS: &str = r#"(() => {
    const leaders = shown.members.map((m, i) => [m.role === "Leader" ? m.term : 0, i]);
    const [term, place] = leaders.reduce((a, b) => a[0] >= b[0] ? a : b);
    return term ? place : -1;
})()"#;

/// A browser page, controlled through the Chrome DevTools Protocol.
struct BrowserPage {
    browser: Child,
    tab: WebSocket,
    last_id: u64,
    _profile: TempDir,
}

impl BrowserPage {
    fn open(chromium: &PathBuf, url: &str) -> BrowserPage {
        let profile = tempfile::tempdir().expect("a directory");
        let mut command = Command::new(chromium);
        if rustix::process::geteuid().is_root() {
            // For root, Chromium starts only without its sandbox.
            command.arg("--no-sandbox");
        }
        let mut browser = command
            .args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"])
            .args(["--disable-background-networking", "--disable-component-update"])
            .args(["--disable-sync", "--remote-debugging-port=0", "--window-size=1200,900"])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg(url)
            .stderr(Stdio::piped())
            .spawn()
            .expect("chromium starts");
        let mut lines = BufReader::new(browser.stderr.take().expect("it is piped")).lines();
        let address = lines
            .by_ref()
            .map_while(Result::ok)
            .find_map(|line| Some(line.split_once("listening on ws://")?.1.to_owned()))
            .expect("chromium prints its address");
        let address = address.split('/').next().expect("an address").to_owned();
        // The rest of the output must be read, because a full pipe would block the browser.
        std::thread::spawn(move || lines.for_each(drop));
        let tab = until("a page", TIMEOUT, || {
            let tabs = WebSocket::request(&address, "GET", "/json", &[]).1.json();
            let page = tabs.as_array()?.iter().find(|tab| tab["type"] == "page")?;
            Some(page["webSocketDebuggerUrl"].as_str()?.to_owned())
        });
        let path =
            tab.strip_prefix(&format!("ws://{address}")).expect("the same browser").to_owned();
        let (tab, response) = WebSocket::open(&address, &path, &[]);
        assert_eq!(response.status, 101);
        BrowserPage { browser, tab, last_id: 0, _profile: profile }
    }

    fn send_command(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        self.tab.send_text(
            &json!({ "id": self.last_id, "method": method, "params": params }).to_string(),
        );
        loop {
            let ServerMessage::Text(text) = self.tab.receive() else { panic!("chromium hung up") };
            let response: Value = serde_json::from_str(&text).expect("JSON");
            if response["id"] == self.last_id {
                return response["result"].clone();
            }
        }
    }

    fn evaluate(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true });
        self.send_command("Runtime.evaluate", params)["result"]["value"].clone()
    }

    fn wait_until(&mut self, expression: &str) {
        until(expression, TIMEOUT, || (self.evaluate(expression) == true).then_some(()));
    }

    /// Clicks in the middle of an element.
    fn click(&mut self, id: &str) {
        let middle = format!(
            "(() => {{ const r = document.getElementById('{id}').getBoundingClientRect();
                return [r.x + r.width / 2, r.y + r.height / 2]; }})()"
        );
        let at = self.evaluate(&middle);
        for kind in ["mousePressed", "mouseReleased"] {
            let event =
                json!({ "type": kind, "x": at[0], "y": at[1], "button": "left", "clickCount": 1 });
            self.send_command("Input.dispatchMouseEvent", event);
        }
    }
}

impl Drop for BrowserPage {
    fn drop(&mut self) {
        let _ = self.browser.kill();
        let _ = self.browser.wait();
    }
}

/// Path of Chromium. `None`: the page or Chromium is missing, which is printed.
fn find_chromium() -> Option<PathBuf> {
    if !PathBuf::from(PAGE).exists() {
        norn_tests::skip::leave_to_long_step("playground", "the page of the playground");
        return None;
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .map(|dir| dir.join("chromium"))
        .find(|program| program.exists());
    if found.is_none() {
        norn_tests::skip::skip("chromium is not installed");
    }
    found
}

#[test]
fn clicks_partition_leader_and_link_restores_state() {
    let Some(chromium) = find_chromium() else { return };
    let mut page = BrowserPage::open(&chromium, &format!("file://{PAGE}#seed=7&members=3"));
    page.wait_until("document.body.dataset.ready === 'yes'");
    page.evaluate("document.getElementById('speed').value = '5'");
    page.wait_until(&format!("{LEADER_JS} >= 0"));
    let first = page.evaluate(LEADER_JS).as_u64().expect("a leader");
    for other in (0..3).filter(|other| *other != first) {
        page.click(&format!("hit-{}-{}", first.min(other), first.max(other)));
    }
    assert_eq!(page.evaluate("shown.cut.length"), 2);
    page.wait_until(&format!("{LEADER_JS} >= 0 && {LEADER_JS} !== {first}"));

    page.click("go");
    assert_eq!(page.evaluate("goes"), false);
    let moment = page.evaluate("JSON.stringify(read())");
    let link = page.evaluate("location.href");
    let link = link.as_str().expect("a link").to_owned();
    drop(page);
    assert!(link.contains("cut-"), "{link}");
    let mut page = BrowserPage::open(&chromium, &link);
    page.wait_until("document.body.dataset.ready === 'yes'");
    let again =
        page.evaluate("begin(new URLSearchParams(location.hash.slice(1))), JSON.stringify(shown)");
    assert_eq!(moment, again);
    assert!(
        !page
            .evaluate("document.getElementById('checks').className === 'broken'")
            .as_bool()
            .expect("a boolean")
    );
}
