//! The commands of the page on a replicated service.

use norn_tests::command::ledger_path;
use norn_tests::page::Page;

use super::expected_output::shown_after;

const PAGE: &str = "developing/replicated-service.md";

#[test]
fn ledger_survives_a_wiped_member() {
    let mut page = Page::open(PAGE);
    page.install("ledger", &ledger_path());

    for port in 7001..=7003 {
        page.replace_address(&format!("127.0.0.1:{port}"));
    }

    // A reader goes on when the members have printed that they serve.
    let wait_for = |count| format!("for n in $(seq {count}); do read line <&3; done");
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
