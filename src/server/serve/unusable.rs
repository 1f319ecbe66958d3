//! Adds advice to an error about unusable files. The storage and the node know neither the member's
//! mode nor its peers, so their errors end in the general [`REMEDY`] or in [`DIVERGED`].

use norn_membership::{DIVERGED, Directory, advise};
use norn_storage::REMEDY;

use crate::config::MemberConfig;
use crate::connections::dialer::Dialer;
use crate::membership::survey::Survey;

/// Returns the error with what the listed members report now, and with the advice that follows from
/// their reports. Returns `None` if the error is not about unusable files.
pub(super) async fn explain(error: &str, config: &MemberConfig, dialer: &Dialer) -> Option<String> {
    let general = [REMEDY, DIVERGED].into_iter().find(|remedy| error.contains(remedy))?;

    let mut survey = Survey::of_list(config, dialer);
    survey.ends_with_leader = true;

    let mut situation = survey.run(Directory::Unusable).await;
    situation.has_diverged = general == DIVERGED;
    let advice = advise(&situation);

    let error = error.replace(general, "the member cannot go on with these files");
    Some(format!("{error}. Now {advice}"))
}
