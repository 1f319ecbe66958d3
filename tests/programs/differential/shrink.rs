//! Shrinking: searches for a shorter list of operations that still differs, by removing chunks,
//! largest first, until the budget of runs is spent. Each run needs two new servers.

use crate::Options;
use crate::ops::Op;
use crate::pair::Difference;

pub(crate) async fn shrink(
    options: &Options,
    list: Vec<Op>,
    found: Difference,
) -> (Vec<Op>, Difference) {
    let mut best = list;
    let mut last = found;
    let mut chunk_len = best.len() / 2;
    let mut runs = 0;
    while chunk_len > 0 {
        let mut at = 0;
        while at < best.len() && runs < options.shrink_runs {
            let mut fewer = best.clone();
            fewer.drain(at..(at + chunk_len).min(best.len()));
            runs += 1;
            // Any other difference is accepted, too.
            match first_difference(options, &fewer).await {
                Some(found) => {
                    fewer.truncate(found.at + 1);
                    best = fewer;
                    last = found;
                }
                None => at += chunk_len,
            }
        }
        chunk_len /= 2;
    }
    // Next, remove parts of the last operation for as long as the responses still differ.
    'again: while runs < options.shrink_runs {
        let Some(op) = best.last() else { break };
        for smaller in op.shrink_candidates() {
            let mut fewer = best.clone();
            fewer.pop();
            fewer.push(smaller);
            runs += 1;
            if let Some(found) = first_difference(options, &fewer).await {
                fewer.truncate(found.at + 1);
                best = fewer;
                last = found;
                continue 'again;
            }
            if runs >= options.shrink_runs {
                break;
            }
        }
        break;
    }
    (best, last)
}

async fn first_difference(options: &Options, list: &[Op]) -> Option<Difference> {
    options.compare(list, false).await.into_iter().next()
}
