//! The page "Recover from a lost quorum", with the output that it shows.

use norn_advice::Remedy;
use norn_tests::page;

use super::site::{Mode, Site};
use crate::documentation::expected_output::assert_wording;

const PAGE: &str = "operating/lost-quorum.md";
const DATA_DIR: &str = "/var/lib/norn/data";
const SURVIVOR: usize = 2;

#[test]
fn cluster_is_rebuilt_from_its_survivor() {
    let mut site = Site::start(Mode::Join);
    let data_dir = site.hosts[SURVIVOR].data_dir().display().to_string();
    site.survive_on(SURVIVOR, |site| {
        site.hosts[0].unmount("lost");
        site.hosts[1].unmount("lost");
    });

    site.hosts[0].launch();
    site.hosts[1].launch();
    for host in &site.hosts {
        host.wait_for_advice(Remedy::Recover);
    }
    let report = site.run(&page::block(PAGE, "nornctl diagnose")).stdout;
    assert_wording(PAGE, "nornctl diagnose", &report.replace(&data_dir, DATA_DIR));

    site.hosts[SURVIVOR].stop();
    let recover = page::block(PAGE, "systemctl stop nornd");
    let recover = recover.replace("systemctl", "true").replace(DATA_DIR, &data_dir);
    let output = site.shell.sh(&format!("{{ {recover}}} <<< yes"));
    assert_wording(PAGE, "systemctl stop nornd", &output.replace(&data_dir, DATA_DIR));

    // The empty members are still running, and join without any command.
    site.hosts[SURVIVOR].start();
    site.assert_whole();

    let check = page::block(PAGE, "nornctl endpoint health");
    let health = site.run_until_accepted(&format!("exec 2>&1\n{check}"));
    assert_wording(PAGE, "nornctl endpoint health", &health);
}
