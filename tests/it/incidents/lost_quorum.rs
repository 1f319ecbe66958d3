//! The page "Recover a cluster", with the output that it shows.

use norn_membership::Remedy;
use norn_tests::page;

use super::site::{Mode, Site};
use crate::documentation::expected_output::assert_wording;

const PAGE: &str = "operating/lost-quorum.md";
const DATA_DIR: &str = "/var/lib/norn/data";
const BACKUP: &str = "/backup/norn";
const SURVIVOR: usize = 2;

/// The survivor was down for the last writes, which only the backup has.
#[test]
fn cluster_is_rebuilt_from_the_newest_copy() {
    let mut site = Site::start(Mode::Join);
    let data_dir = site.hosts[SURVIVOR].data_dir().display().to_string();
    let target = site.shell.dir().join("backup").display().to_string();
    let _backup = site.back_up(&target);

    site.hosts[SURVIVOR].stop();
    site.writer.wait_for_writes();
    site.writer.stop();
    site.run_until_accepted("nornctl put first 1 && nornctl put second 2");

    // A write that was in flight may be applied after these, but is not acknowledged.
    let diff = format!("nornbackup diff {target} --from {}", site.revision_at(0));
    site.run_until_accepted(&diff);

    site.hosts[0].unmount("lost");
    site.hosts[1].unmount("lost");
    site.hosts.iter_mut().for_each(|host| host.launch());
    for host in &site.hosts {
        host.wait_for_advice(Remedy::Recover);
    }
    let report = site.run(&page::block(PAGE, "nornctl diagnose")).stdout;
    assert_wording(PAGE, "nornctl diagnose", &report.replace(&data_dir, DATA_DIR));
    assert_eq!(report.matches("nornutl recover /").count(), 1, "{report}");

    let command = page::block(PAGE, "nornutl recover");
    let arguments = command.replace("nornutl recover ", "").replace(BACKUP, &target);
    let output = site.recover(SURVIVOR, &arguments);
    assert_wording(PAGE, &command, &output.replace(&data_dir, DATA_DIR).replace(&target, BACKUP));
    assert!(!output.contains("member add"), "{output}");

    // The empty members are still running, and join without any command.
    site.hosts[SURVIVOR].start();
    site.assert_whole();

    let check = page::block(PAGE, "nornctl endpoint health");
    let health = site.run_until_accepted(&format!("exec 2>&1\n{check}"));
    assert_wording(PAGE, "nornctl endpoint health", &health);
}
