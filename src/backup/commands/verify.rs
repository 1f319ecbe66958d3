//! `verify`: reads the whole backup.

use norn_command::exit::{self, CommandResult};

use super::print;
use crate::arguments::{Arguments, failure};
use crate::store::Access;

pub(crate) async fn run(args: &Arguments) -> CommandResult {
    let (archive, host) = args.archive(Access::Read)?;
    let found = archive.verify().await.map_err(failure)?;
    host.end_progress();

    print!("{}", print::findings(&found.catalog));
    for (timeline, revision) in &found.wrong_hashes {
        println!("Wrong: revision {revision} of timeline {timeline} lacks the cluster's HashKV");
    }
    print!("{}", print::ranges(&found.catalog));
    println!(
        "Intact segments: {}. Replayed snapshots: {}. Matching hashes: {}.",
        found.segments, found.snapshots, found.matching_hashes
    );

    if found.is_ok() {
        Ok(())
    } else if found.matching_hashes == 0
        && found.wrong_hashes.is_empty()
        && found.snapshots > 0
        && found.catalog.problems().is_empty()
    {
        exit::failed(
            "nothing was compared, because no recorded hash fits a snapshot. The log of `follow` says why it cannot read HashKV",
        )
    } else {
        exit::failed(
            "the backup failed verification. If the newest changes are not restorable, restart `follow` with --new-snapshot",
        )
    }
}
