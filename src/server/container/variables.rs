//! The environment of a process, as a value.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

/// Variables that no decision concerns are passed on unchanged, even if they are not UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Variables(BTreeMap<OsString, OsString>);

impl Variables {
    /// The value of a variable. As in etcd, an empty one counts as not set.
    pub(super) fn get(&self, name: &str) -> Option<&OsStr> {
        let value = self.0.get(OsStr::new(name))?;
        (!value.is_empty()).then_some(value)
    }

    /// Like [`Variables::get`], for a value that must be text.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.get(name).map(|value| value.to_string_lossy().into_owned())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Whether the variable exists, even with an empty value.
    pub(super) fn is_defined(&self, name: &str) -> bool {
        self.0.contains_key(OsStr::new(name))
    }

    /// Whether the value is one that Bitnami's scripts take for true.
    pub(super) fn is_yes(&self, name: &str) -> bool {
        let Some(value) = self.get(name) else { return false };
        ["yes", "true", "1"].iter().any(|yes| value.eq_ignore_ascii_case(yes))
    }

    pub(super) fn set(&mut self, name: &str, value: impl Into<OsString>) {
        self.0.insert(name.into(), value.into());
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(OsStr::new(name));
    }

    /// The names and values of the variables whose names begin with `prefix`.
    pub(super) fn with_prefix(&self, prefix: &str) -> Vec<(String, String)> {
        let to_text = |text: &OsString| text.to_string_lossy().into_owned();
        let all = self.0.iter().map(|(name, value)| (to_text(name), to_text(value)));

        all.filter(|(name, _)| name.starts_with(prefix)).collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&OsString, &OsString)> {
        self.0.iter()
    }
}

impl FromIterator<(OsString, OsString)> for Variables {
    fn from_iter<I: IntoIterator<Item = (OsString, OsString)>>(variables: I) -> Variables {
        Variables(variables.into_iter().collect())
    }
}
