//! `list`: the restorable ranges, without reading the whole backup.

use norn_archive::{Catalog, RestorableRange};
use norn_command::exit::{self, CommandResult};
use serde_json::{Value, json};

use super::print;
use crate::arguments::{Arguments, failure};
use crate::store::Access;

pub(crate) async fn run(args: &Arguments) -> CommandResult {
    let is_json = args.is_json()?;
    let (archive, _) = args.archive(Access::Read)?;
    let catalog = Catalog::load(&archive).await.map_err(failure)?;

    if is_json {
        eprint!("{}", print::findings(&catalog));
        if catalog.ranges().is_empty() {
            eprint!("{}", print::ranges(&catalog));
        }
        println!("{}", to_json(&catalog));
    } else {
        print!("{}{}", print::findings(&catalog), print::ranges(&catalog));
    }
    if catalog.ranges().is_empty() { exit::failed("") } else { Ok(()) }
}

/// The end of each timeline, oldest first.
fn to_json(catalog: &Catalog) -> Value {
    let current = catalog.current_timelines();
    let is_damaged = !catalog.problems().is_empty();
    let describe = |range: &RestorableRange| {
        let left_out = catalog.left_out(range.timeline).into_iter();
        let left_out: i64 =
            left_out.map(|left| left.revisions.end() - left.revisions.start() + 1).sum();
        let hash = catalog.last_hash(range.timeline).map(|last| {
            json!({
                "revision": last.revision,
                "compact_revision": last.compact_revision,
                "hash": last.hash,
            })
        });

        json!({
            "timeline": range.timeline,
            "cluster_id": range.cluster_id,
            "hash": hash,
            "left_out": left_out,
            "revision": range.last.revision,
            "is_current": current.contains(&range.timeline),
            "is_backup_damaged": is_damaged,
        })
    };

    let ranges = catalog.ranges();
    let timelines = ranges.chunk_by(|one, next| one.timeline == next.timeline);
    timelines.filter_map(<[_]>::last).map(describe).collect()
}
