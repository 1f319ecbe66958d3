//! What a member with unusable files says. The storage and the node know neither the member's mode
//! nor its peers, so their errors end in the general [`REMEDY`] or in [`DIVERGED`].

use std::convert::Infallible;
use std::time::Duration;

use norn_membership::{Advice, DIVERGED, Directory, advise};
use norn_storage::REMEDY;

use crate::config::MemberConfig;
use crate::connections::dialer::Dialer;
use crate::membership::auto::Applicant;
use crate::membership::survey::Survey;
use crate::platform::runtime::time;

/// Pause between two surveys of a member that waits for its operator.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before the next attempt to start doubles, because each attempt reads all files.
const INITIAL_BACKOFF: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A start that has failed because of the member's files. With `auto` and `join`, the member stays
/// up: its peers' advice depends on its report. It keeps trying, because a peer that could not
/// supply a snapshot may return.
pub(super) struct FailedStart {
    pub(super) error: String,
    pub(super) backoff: Duration,
}

impl FailedStart {
    pub(super) fn after(previous: Option<&FailedStart>, error: String) -> FailedStart {
        let backoff = previous.map_or(INITIAL_BACKOFF, |last| (last.backoff * 2).min(BACKOFF_MAX));
        FailedStart { error, backoff }
    }

    /// Keeps the member's advice current, until an inspection finds its files usable.
    pub(super) async fn keep_advising(
        &self,
        applicant: &Applicant,
        config: &MemberConfig,
        dialer: &Dialer,
    ) -> Infallible {
        while let Some(advice) = advise_on(&self.error, config, dialer).await
            && applicant.is_unusable()
        {
            applicant.status.advise(advice);
            time::sleep(SURVEY_INTERVAL).await;
        }

        std::future::pending().await
    }
}

/// Returns the error with what the listed members report now, and with the advice that follows from
/// their reports. Returns `None` if the error is not about unusable files.
pub(super) async fn advise_on(
    error: &str,
    config: &MemberConfig,
    dialer: &Dialer,
) -> Option<Advice> {
    let general = [REMEDY, DIVERGED].into_iter().find(|remedy| error.contains(remedy))?;

    let mut survey = Survey::of_list(config, dialer);
    survey.ends_with_leader = true;

    let mut situation = survey.run(Directory::Unusable).await;
    situation.has_diverged = general == DIVERGED;
    let advice = advise(&situation);

    let error = error.replace(general, "the member cannot go on with these files");
    Some(Advice { finding: format!("{error}. Now {}", advice.finding), ..advice })
}
