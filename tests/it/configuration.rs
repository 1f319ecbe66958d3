//! Flags, variables and the configuration file.

pub(crate) mod addresses;
pub(crate) mod config;
#[cfg(target_os = "linux")]
pub(crate) mod container;
pub(crate) mod deprecated_flags;
pub(crate) mod flag_extremes;
pub(crate) mod flags;
pub(crate) mod go_behaviour;
pub(crate) mod programs;
pub(crate) mod protections;
pub(crate) mod setting_sources;
pub(crate) mod text_input;
