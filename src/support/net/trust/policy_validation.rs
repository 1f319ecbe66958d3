//! Validates the certificate policies of a chain, as in RFC 5280, section 6.1.
//!
//! etcd asks for no particular policy. A chain therefore fails only if one of its certificates
//! requires an explicit policy, and no policy is valid for the whole chain. To decide that, the
//! last level of the RFC's policy tree is enough.

use std::collections::BTreeSet;

use crate::trust::Certificate;
use crate::trust::policies::{ANY_POLICY, Policies};

/// Whether a chain satisfies the policy constraints of its certificates. The chain starts with the
/// leaf. Its last certificate is the trust anchor, whose policy extensions do not count.
pub(crate) fn has_valid_policies(chain: &[&Certificate]) -> bool {
    let [leaf, intermediates @ .., _anchor] = chain else { return true };

    let mut state = State::new();
    for intermediate in intermediates.iter().rev() {
        if state.add_intermediate(intermediate).is_err() {
            return false;
        }
    }

    let policies = &leaf.extensions.policies;
    let valid = state.valid_policies(policies, state.inhibit_any_policy > 0);

    // The leaf counts the explicit policy down once more.
    let needs_policy = state.explicit_policy <= 1 || policies.require_explicit_policy == Some(0);

    !needs_policy || !valid.is_empty()
}

/// What the certificates from the trust anchor downwards have established so far.
struct State<'a> {
    /// The next certificate continues a valid policy if it asserts one of these.
    expected: BTreeSet<&'a [u8]>,
    /// Whether every certificate so far has asserted a policy.
    has_policy_tree: bool,
    /// The RFC's three counters. Each restriction applies once its counter is zero.
    explicit_policy: usize,
    policy_mapping: usize,
    inhibit_any_policy: usize,
}

/// A CA maps a policy to or from `anyPolicy`, which the RFC forbids.
struct InvalidMapping;

impl<'a> State<'a> {
    fn new() -> State<'a> {
        State {
            expected: BTreeSet::from([ANY_POLICY]),
            has_policy_tree: true,
            explicit_policy: usize::MAX,
            policy_mapping: usize::MAX,
            inhibit_any_policy: usize::MAX,
        }
    }

    fn add_intermediate(&mut self, certificate: &'a Certificate) -> Result<(), InvalidMapping> {
        let policies = &certificate.extensions.policies;
        let is_self_issued = certificate.issuer == certificate.subject;

        self.has_policy_tree &= !policies.asserted.is_empty();
        if self.has_policy_tree && self.policy_mapping > 0 && policies.maps_any_policy() {
            return Err(InvalidMapping);
        }

        let valid = self.valid_policies(policies, self.inhibit_any_policy > 0 || is_self_issued);
        self.expected = self.apply_mappings(&valid, policies);

        // A CA that renews its own key does not lengthen the chain.
        let step = usize::from(!is_self_issued);
        let advance = |counter: &mut usize, limit: Option<usize>| {
            *counter = counter.saturating_sub(step).min(limit.unwrap_or(usize::MAX));
        };
        advance(&mut self.explicit_policy, policies.require_explicit_policy);
        advance(&mut self.policy_mapping, policies.inhibit_policy_mapping);
        advance(&mut self.inhibit_any_policy, policies.inhibit_any_policy);

        Ok(())
    }

    /// The policies that are valid for the chain down to the certificate with `policies`.
    fn valid_policies(&self, policies: &'a Policies, allows_any: bool) -> BTreeSet<&'a [u8]> {
        let expects_any = self.expected.contains(ANY_POLICY);
        let mut valid = BTreeSet::new();

        for policy in policies.asserted.iter().map(Vec::as_slice) {
            if policy == ANY_POLICY {
                if allows_any {
                    valid.extend(&self.expected);
                }
            } else if expects_any || self.expected.contains(policy) {
                valid.insert(policy);
            }
        }

        valid
    }

    /// Translates valid policies into those that the next certificate must assert. A mapped policy
    /// is lost if mapping is inhibited.
    fn apply_mappings(
        &self,
        valid: &BTreeSet<&'a [u8]>,
        policies: &'a Policies,
    ) -> BTreeSet<&'a [u8]> {
        let is_unmapped = |policy: &&[u8]| !policies.mappings.contains_key(*policy);
        let mut expected: BTreeSet<&[u8]> = valid.iter().copied().filter(is_unmapped).collect();

        if self.policy_mapping > 0 {
            for (issuer_policy, subject_policies) in &policies.mappings {
                if valid.contains(issuer_policy.as_slice()) || valid.contains(ANY_POLICY) {
                    expected.extend(subject_policies.iter().map(Vec::as_slice));
                }
            }
        }

        expected
    }
}
