//! Downgrades of a cluster by one minor version. An operator enables one, and the leader lowers the
//! cluster version. Members are then replaced with older ones, one by one. A leader that sees only
//! older ones ends the downgrade.
//!
//! A member of this version counts as an older one if it advertises that version.

use norn_proto::{etcdserverpb as pb, membershippb};
use norn_raft::RawNode;
use pb::downgrade_request::DowngradeAction;

use crate::Error;
use crate::calls::Proposals;
use crate::command::Command;
use crate::peers::liveness::PeerLiveness;
use crate::reconfiguration::Membership;
use crate::state::State;
use crate::turn::Turn;
use crate::turn::dispatch::{Dispatch, Downgrade, ReadKind};
use crate::versions::parse_version;

/// Starts a Downgrade call. This member may be lagging, so it needs a ReadIndex round to know
/// the cluster version, and whether a downgrade is in progress.
pub(crate) fn begin(request: &pb::DowngradeRequest) -> Result<Dispatch, Error> {
    let target = || parse_target(&request.version).ok_or(Error::WrongDowngradeVersionFormat);
    let downgrade = match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => Downgrade::Validate(target()?),
        Ok(DowngradeAction::Enable) => Downgrade::Enable(target()?),
        Ok(DowngradeAction::Cancel) => Downgrade::Cancel,
        Err(_) => return Err(Error::UnknownMethod),
    };
    Ok(Dispatch::ReadIndex(ReadKind::Downgrade(downgrade)))
}

/// Continues a Downgrade call after its ReadIndex round.
pub(crate) fn handle_after_read_index(
    state: &State,
    downgrade: Downgrade,
) -> Result<Dispatch, Error> {
    let is_in_progress = state.downgrade_target().is_some();
    let (target, is_enable) = match downgrade {
        Downgrade::Validate(target) => (target, false),
        Downgrade::Enable(target) => (target, true),
        Downgrade::Cancel if is_in_progress => {
            let cancel = membershippb::DowngradeInfoSetRequest::default();
            return Ok(Dispatch::Propose(Command::DowngradeInfoSet(cancel)));
        }
        Downgrade::Cancel => return Err(Error::NoInflightDowngrade),
    };

    let current = state.cluster_version.as_deref().ok_or(Error::ClusterVersionUnavailable)?;
    if parse_version(current).and_then(previous_minor) != Some(target) {
        return Err(Error::InvalidDowngradeTargetVersion);
    }
    if is_in_progress {
        return Err(Error::DowngradeInProcess);
    }
    if !is_enable {
        return Ok(Dispatch::Respond(state.downgrade_reply()));
    }

    let (major, minor) = target;
    let ver = format!("{major}.{minor}.0");
    let set = membershippb::DowngradeInfoSetRequest { enabled: true, ver };
    Ok(Dispatch::Propose(Command::DowngradeInfoSet(set)))
}

/// The cluster version to set during a downgrade to `target`, or `None` to keep the current one.
/// `lowest` is the lowest version that a member runs.
pub(super) fn downgraded_version(
    turn: &mut Turn,
    target: &str,
    current: (u64, u64),
    lowest: (u64, u64),
) -> Option<(u64, u64)> {
    let wanted = parse_version(target)?;
    if wanted == current {
        return None;
    }

    let refused = if previous_minor(current) != Some(wanted) {
        Some(("Cannot downgrade from cluster-version to downgrade-target", current))
    } else if previous_minor(lowest) != Some(wanted) {
        Some(("Cannot downgrade from minimal-server-version to downgrade-target", lowest))
    } else {
        None
    };

    let Some((text, (major, minor))) = refused else { return Some(wanted) };
    let from = format!("{major}.{minor}.0");
    turn.warn(text, vec![("downgrade-target", target.to_owned()), ("from", from)]);
    None
}

impl Membership {
    /// Ends a downgrade when all members run the target's version. Only the leader does this.
    pub(crate) fn check_downgrade(
        &mut self,
        turn: &mut Turn,
        raft: &RawNode,
        state: &State,
        liveness: &PeerLiveness,
        proposals: &mut Proposals,
    ) {
        let Some(interval_ms) = turn.config.downgrade_check_ms else { return };
        if turn.now < self.next_downgrade_check {
            return;
        }

        // All members advance this timer, so that a new leader does not start over.
        self.next_downgrade_check = turn.now + interval_ms;
        if !raft.is_leader() || !state.lessor.is_primary() {
            return;
        }

        let Some(target) = state.downgrade_target() else { return };
        let wanted = parse_version(&target);
        let version = |id| {
            if id == state.id {
                liveness.own_version(id)
            } else {
                liveness.peers.get(&id).and_then(|peer| peer.version)
            }
        };
        let mut members = state.members.iter();

        if wanted.is_some() && members.all(|member| version(member.node_id()) == wanted) {
            turn.info("the cluster has been downgraded", vec![("cluster-version", target)]);
            let cancel = membershippb::DowngradeInfoSetRequest::default();
            proposals.propose_internal(turn, &state.auth, &Command::DowngradeInfoSet(cancel));
        }
    }
}

/// The minor version before this one. `None` for `X.0`.
fn previous_minor(version: (u64, u64)) -> Option<(u64, u64)> {
    let (major, minor) = version;
    Some((major, minor.checked_sub(1)?))
}

/// Major and minor version of a target. It has the form `X.Y`, or `X.Y.Z` with the suffixes of
/// semantic versions.
fn parse_target(text: &str) -> Option<(u64, u64)> {
    parse_semantic(text).or_else(|| parse_semantic(&format!("{text}.0")))
}

/// Major and minor version of `X.Y.Z[-pre-release][+metadata]`. Each number must fit an `i64`.
fn parse_semantic(text: &str) -> Option<(u64, u64)> {
    let is_plain = |part: &str| {
        part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.')
    };
    let (text, metadata) = text.split_once('+').unwrap_or((text, ""));
    let (text, pre_release) = text.split_once('-').unwrap_or((text, ""));
    if !is_plain(metadata) || !is_plain(pre_release) {
        return None;
    }

    let numbers: Option<Vec<u64>> = text
        .splitn(3, '.')
        .map(|part| part.parse::<i64>().ok().and_then(|number| u64::try_from(number).ok()))
        .collect();
    match numbers?[..] {
        [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_downgrade_targets() {
        for text in ["3.6", "3.6.0", "3.6.9", "3.6.0-rc.1", "3.6.0+x", "03.6"] {
            assert_eq!(parse_target(text), Some((3, 6)), "{text}");
        }
        for text in ["", "3", "v3.6", "3.6.0.0", "3.x", "3.6.0-é", "-3.6", "3..6", "3.6 "] {
            assert_eq!(parse_target(text), None, "{text}");
        }
    }
}
