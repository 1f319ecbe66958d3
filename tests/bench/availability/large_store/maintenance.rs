//! A small compaction, and the start after a compaction and a defragmentation.

use norn_client::method;
use norn_proto::etcdserverpb as pb;

use super::{Cost, Dataset, client, compact};
use crate::availability::servers::Target;
use crate::availability::traffic::block_on;
use crate::availability::{Cell, Result, Scenario};

const REMOVED_REVISIONS: usize = 1_000;
const GOAL: &str = "at ten times the size, under twice the CPU time and reads";

pub(super) fn scenarios() -> Vec<Scenario> {
    let large_values = Scenario {
        rows: vec![
            ("a compaction that removes 1,000 revisions, large values".to_owned(), GOAL),
            ("a start after that and a defragmentation".to_owned(), GOAL),
        ],
        measure: Box::new(measure_large_values),
    };
    let name = "a compaction that removes 1,000 revisions, small values";

    vec![large_values, Scenario::with_one_row(name, GOAL, measure_small_values)]
}

fn measure_large_values(target: &Target<'_>) -> Result<Vec<Cell>> {
    let dataset = Dataset::LARGE_VALUES.scaled(target);
    let small = measure(target, dataset.tenth(), true)?;
    let large = measure(target, dataset, true)?;

    Ok(large.into_iter().zip(small).map(|(large, small)| large.compared_with(small, 2)).collect())
}

fn measure_small_values(target: &Target<'_>) -> Result<Cell> {
    let dataset = Dataset::SMALL_VALUES.scaled(target);
    let small = measure(target, dataset.tenth(), false)?;
    let large = measure(target, dataset, false)?;

    Ok(large[0].compared_with(small[0], 2))
}

/// The cost of the compaction, and with `restarts` that of the start.
fn measure(target: &Target<'_>, dataset: Dataset, restarts: bool) -> Result<Vec<Cost>> {
    let mut servers = dataset.start(target, 1, &[])?;
    block_on(async {
        // The first compaction has all writes so far to hash.
        compact(&servers).await?;
        dataset.write(&client(&servers)?, 0..REMOVED_REVISIONS).await
    })?;

    let mut costs = vec![Cost::of(&servers, compact(&servers))?];
    if !restarts {
        return Ok(costs);
    }

    let request = pb::DefragmentRequest {};
    block_on(async { Ok(client(&servers)?.call(&method::DEFRAGMENT, &request).await?) })?;
    servers.stop();
    servers.start_members()?;

    costs.push(Cost::since_start(&servers));
    Ok(costs)
}
