//! The credentials of every simulated client when authentication is enabled.

pub const ROOT: &str = "root";
pub const PASSWORD: &str = "runes";
