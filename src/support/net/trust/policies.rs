//! The extensions of a certificate that name, map and constrain policies.

use std::collections::{BTreeMap, BTreeSet};

use crate::trust::der::{self, Reader};

/// The OID 2.5.29.32.0, which stands for every policy.
pub(crate) const ANY_POLICY: &[u8] = &[0x55, 29, 32, 0];

/// The policy extensions of one certificate. A policy is the contents of its OID.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies {
    pub(crate) asserted: BTreeSet<Vec<u8>>,
    /// For a policy of this CA's issuer, the policies that stand for it below this CA.
    pub(crate) mappings: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// Each of these counts the certificates that may follow before the restriction applies.
    pub(crate) require_explicit_policy: Option<usize>,
    pub(crate) inhibit_policy_mapping: Option<usize>,
    pub(crate) inhibit_any_policy: Option<usize>,
}

impl Policies {
    pub(crate) fn read_policies(&mut self, mut value: Reader<'_>) -> Option<()> {
        let mut list = value.nested(der::SEQUENCE)?;
        while !list.is_empty() {
            let policy = list.nested(der::SEQUENCE)?.large_oid()?;
            let is_new = self.asserted.insert(policy.to_vec());
            if !is_new {
                return None;
            }
        }

        Some(())
    }

    pub(crate) fn read_mappings(&mut self, mut value: Reader<'_>) -> Option<()> {
        let mut list = value.nested(der::SEQUENCE)?;
        while !list.is_empty() {
            let mut mapping = list.nested(der::SEQUENCE)?;
            let issuer_policy = mapping.contents(der::OBJECT_IDENTIFIER)?;
            let subject_policy = mapping.contents(der::OBJECT_IDENTIFIER)?;

            self.mappings.entry(issuer_policy.to_vec()).or_default().push(subject_policy.to_vec());
        }

        Some(())
    }

    pub(crate) fn read_constraints(&mut self, mut value: Reader<'_>) -> Option<()> {
        let mut fields = value.nested(der::SEQUENCE)?;
        if fields.has_next(der::primitive(0)) {
            self.require_explicit_policy = skip_count(fields.integer(der::primitive(0))?);
        }
        if fields.has_next(der::primitive(1)) {
            self.inhibit_policy_mapping = skip_count(fields.integer(der::primitive(1))?);
        }

        Some(())
    }

    pub(crate) fn read_inhibit_any_policy(&mut self, mut value: Reader<'_>) -> Option<()> {
        self.inhibit_any_policy = skip_count(value.integer(der::INTEGER)?);
        Some(())
    }

    pub(crate) fn maps_any_policy(&self) -> bool {
        let mut subject_policies = self.mappings.values().flatten();
        self.mappings.contains_key(ANY_POLICY)
            || subject_policies.any(|policy| policy == ANY_POLICY)
    }
}

/// Go ignores a negative count.
fn skip_count(value: i64) -> Option<usize> {
    usize::try_from(value).ok()
}
