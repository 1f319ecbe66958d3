//! A cluster is replaced by another one at the same addresses.

use std::rc::Rc;
use std::time::Duration;

use norn_server::runtime::simulated::{self as world, Death};

use super::is_due;
use super::new_cluster::{
    Founding, NEW_LIFE, ended_by_itself, give_up_the_old, start_member, written,
};
use crate::cluster::state::{Event, State};
use crate::rng::Rng;
use crate::tracing::history::{Failure, Verdict};

/// Time in which the members of a new cluster compare their data a few times.
const COMPARES_FOR: Duration = Duration::from_secs(4);

/// Replaces a cluster in place: two members of the next cluster find the last member of the old one
/// at their third member's address. Both clusters are fresh, because the earlier members have
/// compacted what could be compared. Nothing is checked after this.
pub async fn replace_in_place(state: &Rc<State>, rng: &mut Rng, visitor: usize) {
    if !is_due(&state.options, 4, 1) || state.options.nodes != 3 {
        return;
    }
    give_up_the_old(state, rng, visitor);
    (0..state.options.machines()).for_each(|host| world::kill(host, Death::Process, 0));
    let replaced = replace().await;
    for event in state.events.take() {
        if let Event::Ended { host, incarnation: NEW_LIFE, how } = event {
            return state.fail(ended_by_itself(host, how));
        }
    }
    if let Err(failure) = replaced {
        state.fail(failure);
    }
}

async fn replace() -> Verdict {
    for (token, members) in [("old", 3), ("next", 2)] {
        for host in 0..members {
            world::kill(host, Death::Process, 0);
            world::replace_disk(host);
            start_member(host, Founding::of_three(token).command_line(host));
        }
        // An initial member that has never served would look like one that was added but has not
        // started.
        for host in 0..members {
            written(host, token).await?;
        }
    }
    madsim::time::sleep(COMPARES_FOR).await;
    let promise = "A cluster counts its own members' answers only.";
    written(0, "more").await.map_err(|failure| Failure { promise, ..failure })
}
