//! Checks the workspace's public API against a listing of the last release. `.ci/api` runs it.
//!
//! A listing has one fact per line: a public path, a tab, and something that a program may rely on,
//! such as a signature, a trait implementation or the complete set of an enum's variants. A change
//! is compatible if every released fact still holds. Paths are resolved through re-exports and
//! deprecated type aliases, so a rename with an alias passes; `cargo-semver-checks` reports that as
//! a removal.

mod facts;
mod model;
mod render;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Context, bail};

use crate::model::Api;

const USAGE: &str = "usage: norn-api-check list JSON_DIR\n       \
                     norn-api-check check JSON_DIR LISTING EXCEPTIONS";

fn main() -> anyhow::Result<ExitCode> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let read = |file: &str| std::fs::read_to_string(file).with_context(|| file.to_owned());
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["list", dir] => print!("{}", list(&Api::load(dir.as_ref())?)),
        ["check", dir, listing, exceptions] => {
            let released = read(listing)?;
            let problems = check(&Api::load(dir.as_ref())?, &released, &read(exceptions)?);
            if !problems.is_empty() {
                println!("{}", problems.join("\n"));
                println!(
                    "Keep a deprecated alias or wrapper in the crate's compat.rs (see src/support/alias)."
                );
                return Ok(ExitCode::FAILURE);
            }
            println!("{} facts of the released API checked", released.lines().count());
        }
        _ => bail!(USAGE),
    }
    Ok(ExitCode::SUCCESS)
}

fn list(api: &Api) -> String {
    let mut listing = String::new();
    for path in api.public_paths() {
        let canonical = api.canonical(path).expect("a public path resolves");
        if canonical != path {
            listing += &format!("{path}\t= {canonical}\n");
            continue;
        }
        for fact in facts::of_path(api, path) {
            listing += &format!("{path}\t{fact}\n");
        }
    }
    listing
}

/// Returns the released facts that no longer hold, and the exceptions that are no longer needed.
/// An exception is the beginning of a line of the listing.
fn check(api: &Api, released: &str, exceptions: &str) -> Vec<String> {
    let is_exception = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let exceptions: BTreeSet<&str> = exceptions.lines().filter(is_exception).collect();
    let mut unused = exceptions.clone();
    let mut problems = Vec::new();
    for line in released.lines().filter(|line| !holds(api, line)) {
        match exceptions.iter().find(|exception| line.starts_with(**exception)) {
            Some(exception) => _ = unused.remove(exception),
            None => problems.push(format!("no longer true: {line}")),
        }
    }
    problems.extend(unused.iter().map(|exception| format!("unused exception: {exception}")));
    problems
}

fn holds(api: &Api, line: &str) -> bool {
    let Some((path, fact)) = line.split_once('\t') else { return false };
    let fact = with_current_paths(api, fact);
    match fact.strip_prefix("= ") {
        // A renamed function has a wrapper, and a renamed constant a copy: not the same item.
        Some(other) => {
            api.canonical(path).as_deref() == Some(other)
                || api.canonical(path).is_some()
                    && facts::of_path(api, path) == facts::of_path(api, other)
        }
        None => facts::of_path(api, path).contains(&fact),
    }
}

/// Replaces each path in `fact` by the canonical path of the item that it names today.
fn with_current_paths(api: &Api, fact: &str) -> String {
    let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let mut result = String::new();
    for token in fact.split_inclusive(|c| !is_path(c)) {
        let path = token.trim_end_matches(|c| !is_path(c));
        result += api.canonical(path).as_deref().unwrap_or(path);
        result += &token[path.len()..];
    }
    result
}
