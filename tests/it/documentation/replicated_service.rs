//! The commands of the pages on a replicated service.

use norn_tests::command::ledger_path;
use norn_tests::page::Page;

use super::expected_output::shown_after;

const PAGE: &str = "developing/replicated-service.md";
const LIFECYCLE: &str = "developing/service-lifecycle.md";

/// A reader goes on when the members have printed that they serve.
fn wait_for(count: usize) -> String {
    format!("for n in $(seq {count}); do read line <&3; done")
}

#[test]
fn ledger_survives_a_wiped_member() {
    let mut page = Page::open(PAGE);
    page.install("ledger", &ledger_path());

    for port in 7001..=7003 {
        page.replace_address(&format!("127.0.0.1:{port}"));
    }

    let balance = "ledger 127.0.0.1:7001 balance";
    let script = [
        "mkfifo lines; exec 3<>lines; {".to_owned(),
        page.take("members="),
        "} >&3".to_owned(),
        wait_for(3),
        page.take("ledger $members deposit"),
        "set +e; {".to_owned(),
        page.take("kill -9"),
        "} >&3".to_owned(),
        wait_for(2),
        "echo -n 'balance: '".to_owned(),
        page.take(balance),
        "wait".to_owned(),
    ];
    page.finish();

    let expected = format!("balance: {}", shown_after(PAGE, balance));
    page.spawn(&script.join("\n")).wait_for(&expected);
}

#[test]
fn ledger_is_recovered_from_its_backup() {
    let mut page = Page::open(LIFECYCLE);
    page.install("ledger", &ledger_path());

    for port in 7010..=7013 {
        page.replace_address(&format!("127.0.0.1:{port}"));
    }

    let script = [
        "mkfifo lines; exec 3<>lines; members=127.0.0.1:7010".to_owned(),
        "ledger $members create data/1 $members >&3 & first=$!".to_owned(),
        wait_for(1),
        "ledger $members deposit ann 35".to_owned(),
        page.take("ledger $members backup"),
        "kill $first; wait $first; {".to_owned(),
        page.take("members="),
        "} >&3".to_owned(),
        wait_for(3),
        "echo balance: $(ledger $members balance ann); wait".to_owned(),
    ];
    page.finish();

    page.spawn(&script.join("\n")).wait_for("balance: 35");
}
