//! Flags, variables and the configuration file.

pub mod addresses;
pub mod config;
pub mod deprecated_flags;
pub mod flag_extremes;
pub mod flags;
pub mod go_behaviour;
pub mod programs;
pub mod setting_sources;
pub mod text_input;
