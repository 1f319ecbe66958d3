//! Deprecated names from earlier releases.

use crate::*;

norn_alias::function! { lookup = lookup_srv(name: &str) -> Result<Vec<Target>, String> }
norn_alias::function! { targets = discover(service: &str, name: &str, domain: &str) -> Result<Vec<(&'static str, Target)>, String> }
