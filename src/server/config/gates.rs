//! Feature gates: switches for features that are still experimental, or that can be turned off.

use std::collections::BTreeMap;

use super::error::GateError;

/// The stage of a feature. `AllAlpha` and `AllBeta` switch all features of their stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Alpha,
    Beta,
}

struct Gate {
    name: &'static str,
    stage: Stage,
    is_on: bool,
    /// Another gate that this one needs.
    requires: Option<&'static str>,
}

const fn alpha(name: &'static str) -> Gate {
    Gate { name, stage: Stage::Alpha, is_on: false, requires: None }
}

const fn beta(name: &'static str) -> Gate {
    Gate { name, stage: Stage::Beta, is_on: true, requires: None }
}

/// The gates of etcd 3.7 and 3.8.
static GATES: &[Gate] = &[
    alpha("StopGRPCServiceOnDefrag"),
    beta("TxnModeWriteWithSharedBuffer"),
    alpha("InitialCorruptCheck"),
    alpha("CompactHashCheck"),
    alpha("LeaseCheckpoint"),
    Gate { requires: Some("LeaseCheckpoint"), ..alpha("LeaseCheckpointPersist") },
    alpha("SetMemberLocalAddr"),
    beta("FastLeaseKeepAlive"),
    alpha("PriorityRequest"),
    beta("NonBlockingDefrag"),
    alpha("AllAlpha"),
    Gate { is_on: false, ..beta("AllBeta") },
];

/// Gates without an effect in Norn, with the reason.
pub(crate) const NO_EFFECT: &[(&str, &str)] = &[
    ("StopGRPCServiceOnDefrag", "a member that defragments keeps serving"),
    ("TxnModeWriteWithSharedBuffer", "transactions copy no buffer"),
    ("FastLeaseKeepAlive", "a renewal waits only for a lease that is not known yet"),
    ("PriorityRequest", "urgent requests never wait for others"),
    ("NonBlockingDefrag", "a defragmentation never blocks requests"),
];

/// The feature gates, each on or off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gates(BTreeMap<&'static str, bool>);

impl Gates {
    /// # Errors
    /// `--feature-gates` names an unknown gate, or a gate without the one that it requires. The
    /// message is etcd's.
    pub fn parse(text: &str) -> Result<Gates, GateError> {
        let given = super::flags::parse_feature_gates(text)?;
        let all = |name: &str| given.get(name).copied();
        let is_on = |gate: &Gate| {
            given.get(gate.name).copied().or(match gate.stage {
                Stage::Alpha => all("AllAlpha"),
                Stage::Beta => all("AllBeta"),
            })
        };
        let gates: BTreeMap<&'static str, bool> =
            GATES.iter().map(|gate| (gate.name, is_on(gate).unwrap_or(gate.is_on))).collect();

        for gate in GATES {
            if let Some(required) = gate.requires.filter(|_| gates[gate.name])
                && !gates[required]
            {
                return Err(GateError::Requires { name: gate.name, required });
            }
        }
        Ok(Gates(gates))
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.0.get(name).copied().unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explicit_gate_overrides_all_alpha_and_all_beta() {
        let gates = Gates::parse("AllAlpha=true,CompactHashCheck=false").unwrap();
        assert!(gates.is_on("InitialCorruptCheck") && !gates.is_on("CompactHashCheck"));
        assert!(gates.is_on("FastLeaseKeepAlive"));
        assert!(!Gates::parse("AllBeta=false").unwrap().is_on("FastLeaseKeepAlive"));
        assert!(
            Gates::parse("LeaseCheckpointPersist=true")
                .unwrap_err()
                .to_string()
                .contains("requires")
        );
        assert!(Gates::parse("LeaseCheckpointPersist=true,LeaseCheckpoint=true").is_ok());
    }

    #[test]
    fn gate_of_etcd_3_8_is_accepted() {
        assert!(Gates::parse("NonBlockingDefrag=true").is_ok());
        assert!(Gates::parse("NonBlockingDefrag=false").is_ok());
    }

    #[test]
    fn every_known_gate_has_a_stage() {
        let mut names: Vec<&str> = GATES.iter().map(|gate| gate.name).collect();
        let mut known = super::super::flag_defaults::GATES.to_vec();
        names.sort_unstable();
        known.sort_unstable();
        assert_eq!(names, known);
    }
}
