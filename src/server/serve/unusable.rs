//! Adds advice to an error about unusable files. The storage and the node know neither the member's
//! mode nor its peers, so their errors end in the general [`REMEDY`].

use norn_advice::{Directory, advise};
use norn_storage::REMEDY;

use crate::bootstrap::survey::Survey;
use crate::config::MemberConfig;
use crate::connections::dialer::Dialer;

/// Returns the error with what the listed members report now, and with the advice that follows from
/// their reports. Returns `None` if the error is not about unusable files.
pub(super) async fn explain(error: &str, config: &MemberConfig, dialer: &Dialer) -> Option<String> {
    if !error.contains(REMEDY) {
        return None;
    }

    let mut survey = Survey::of_list(config, dialer);
    survey.ends_with_leader = true;
    let situation = survey.run(Directory::Unusable).await;
    let advice = advise(&situation);

    let error = error.replace(REMEDY, "the member cannot go on with these files");
    Some(format!("{error}. Now {advice}"))
}
