//! docs/reference/guarantees.md covers every RPC, and names only checks that exist.
//! `flag_checks.md` covers every flag.

use std::fs;
use std::path::Path;

use norn_tests::page::read;
use prost_reflect::DescriptorPool;
use regex::Regex;

const PAGE: &str = "reference/guarantees.md";

fn captures(pattern: &str, text: &str) -> Vec<String> {
    let pattern = Regex::new(pattern).expect("a valid pattern");
    let found: Vec<String> = pattern.captures_iter(text).map(|found| found[1].to_owned()).collect();
    assert!(!found.is_empty(), "nothing matches {pattern}");
    found
}

fn rust_sources(dir: &Path) -> String {
    let read = |path: &Path| match path.extension() {
        _ if path.ends_with("target") => String::new(),
        _ if path.is_dir() => rust_sources(path),
        Some(extension) if extension == "rs" => fs::read_to_string(path).expect("a source file"),
        _ => String::new(),
    };
    fs::read_dir(dir)
        .expect("a directory")
        .map(|entry| read(&entry.expect("an entry").path()))
        .collect()
}

#[test]
fn every_rpc_is_listed() {
    let pool = DescriptorPool::decode(norn_proto::DESCRIPTORS).expect("valid descriptors");
    let mut names = Vec::new();
    for service in pool.services().filter(|service| !service.full_name().starts_with("grpc.")) {
        names.extend(service.methods().map(|method| method.name().to_owned()));
    }

    let page = read(PAGE);
    names.retain(|name| !page.contains(&format!("`{name}`")));
    assert!(names.is_empty(), "missing in docs/{PAGE}: {names:?}");
}

#[test]
fn every_flag_has_a_check() {
    let flags = read("reference/flags.md");
    let effective: Vec<&str> = flags.lines().filter(|row| !row.contains("No effect")).collect();
    let mut names = captures(r"(?m)^\| `(--[a-z-]+)`", &effective.join("\n"));

    let checks = include_str!("flag_checks.md");
    names.retain(|name| !checks.contains(&format!("`{name}`")));
    assert!(names.is_empty(), "missing in flag_checks.md: {names:?}");
}

#[test]
fn every_invariant_and_test_exists() {
    let page = read(PAGE);
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let simulator = rust_sources(&tests.join("../sim"));
    let mut missing = captures(r"\*([^*\n]+\.)\*", &page);
    missing.retain(|invariant| !simulator.contains(&format!("\"{invariant}\"")));
    let files = captures(r"`([\w/]+\.rs)`", &page);
    missing.extend(files.into_iter().filter(|file| !tests.join("it").join(file).exists()));
    assert!(missing.is_empty(), "docs/{PAGE} names what does not exist: {missing:?}");
}
