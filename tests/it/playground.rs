//! The playground in a browser: mouse clicks, and a link that restores the same moment. Skipped
//! without the page (built by `sim/browser/build`) or Chromium.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use norn_tests::poll::until;
use norn_tests::websocket::{Said, WebSocket};
use serde_json::{Value, json};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/wasm/playground.html");
/// Index of the leader with the highest term. -1: there is none.
const LEADER: &str = r#"(() => {
    const leaders = shown.members.map((m, i) => [m.role === "Leader" ? m.term : 0, i]);
    const [term, place] = leaders.reduce((a, b) => a[0] >= b[0] ? a : b);
    return term ? place : -1;
})()"#;

/// A browser page, controlled through the Chrome DevTools Protocol.
struct Page {
    browser: Child,
    tab: WebSocket,
    asked: u64,
    _profile: TempDir,
}

impl Page {
    fn open(chromium: &PathBuf, url: &str) -> Page {
        let profile = tempfile::tempdir().expect("a folder");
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
            .expect("chromium says where it listens");
        let address = address.split('/').next().expect("an address").to_owned();
        // The rest of the output must be read, because a full pipe would block the browser.
        std::thread::spawn(move || lines.for_each(drop));
        let tab = until("a page", LIMIT, || {
            let tabs = WebSocket::ask(&address, "GET", "/json", &[]).1.json();
            let page = tabs.as_array()?.iter().find(|tab| tab["type"] == "page")?;
            Some(page["webSocketDebuggerUrl"].as_str()?.to_owned())
        });
        let path =
            tab.strip_prefix(&format!("ws://{address}")).expect("the same browser").to_owned();
        let (tab, answer) = WebSocket::open(&address, &path, &[]);
        assert_eq!(answer.status, 101);
        Page { browser, tab, asked: 0, _profile: profile }
    }

    fn ask(&mut self, method: &str, params: Value) -> Value {
        self.asked += 1;
        self.tab.text(&json!({ "id": self.asked, "method": method, "params": params }).to_string());
        loop {
            let Said::Text(text) = self.tab.hear() else { panic!("chromium hung up") };
            let answer: Value = serde_json::from_str(&text).expect("JSON");
            if answer["id"] == self.asked {
                return answer["result"].clone();
            }
        }
    }

    fn value(&mut self, expression: &str) -> Value {
        let asked = json!({ "expression": expression, "returnByValue": true });
        self.ask("Runtime.evaluate", asked)["result"]["value"].clone()
    }

    fn wait(&mut self, expression: &str) {
        until(expression, LIMIT, || (self.value(expression) == true).then_some(()));
    }

    /// Clicks in the middle of an element.
    fn click(&mut self, id: &str) {
        let middle = format!(
            "(() => {{ const r = document.getElementById('{id}').getBoundingClientRect();
                return [r.x + r.width / 2, r.y + r.height / 2]; }})()"
        );
        let at = self.value(&middle);
        for kind in ["mousePressed", "mouseReleased"] {
            let event =
                json!({ "type": kind, "x": at[0], "y": at[1], "button": "left", "clickCount": 1 });
            self.ask("Input.dispatchMouseEvent", event);
        }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        let _ = self.browser.kill();
        let _ = self.browser.wait();
    }
}

/// Path of Chromium. `None`: the page or Chromium is missing, which is printed.
fn chromium() -> Option<PathBuf> {
    if !PathBuf::from(PAGE).exists() {
        norn_tests::skip::skip(&format!("{PAGE} is missing: run .ci/playground"));
        return None;
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .map(|folder| folder.join("chromium"))
        .find(|program| program.exists());
    if found.is_none() {
        norn_tests::skip::skip("chromium is not installed");
    }
    found
}

#[test]
fn a_leader_is_cut_off_with_the_mouse_and_the_link_brings_it_back() {
    let Some(chromium) = chromium() else { return };
    let mut page = Page::open(&chromium, &format!("file://{PAGE}#seed=7&members=3"));
    page.wait("document.body.dataset.ready === 'yes'");
    page.value("document.getElementById('speed').value = '5'");
    page.wait(&format!("{LEADER} >= 0"));
    let first = page.value(LEADER).as_u64().expect("a leader");
    for other in (0..3).filter(|other| *other != first) {
        page.click(&format!("hit-{}-{}", first.min(other), first.max(other)));
    }
    assert_eq!(page.value("shown.cut.length"), 2);
    page.wait(&format!("{LEADER} >= 0 && {LEADER} !== {first}"));

    page.click("go");
    assert_eq!(page.value("goes"), false);
    let moment = page.value("JSON.stringify(read())");
    let link = page.value("location.href");
    let link = link.as_str().expect("a link").to_owned();
    drop(page);
    assert!(link.contains("cut-"), "{link}");
    let mut page = Page::open(&chromium, &link);
    page.wait("document.body.dataset.ready === 'yes'");
    let again =
        page.value("begin(new URLSearchParams(location.hash.slice(1))), JSON.stringify(shown)");
    assert_eq!(moment, again);
    assert!(
        !page
            .value("document.getElementById('checks').className === 'broken'")
            .as_bool()
            .expect("a boolean")
    );
}
