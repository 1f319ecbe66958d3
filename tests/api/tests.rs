//! Runs the check on pairs of small crates.

use std::process::Command;

use super::{Api, check, list};

const RELEASED: &str = "
    pub mod net { #[derive(Clone)] pub struct Old { pub id: u32 } }
    pub use net::Old;
    impl Old { pub fn id(&self) -> u32 { self.id } }
    pub enum Kind { A, B(u8) }
    pub trait Port { fn send(&self); }
    pub struct Handle(u8);
    pub fn open(_: &Old) -> Option<Kind> { None }";

fn api(source: &str) -> Api {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("sample.rs"), source).unwrap();
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/rustdoc"))
        .args(["--edition=2024", "--out-dir"])
        .args([dir.path(), &dir.path().join("sample.rs")])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Api::load(dir.path()).unwrap()
}

#[test]
fn additions_and_renames_with_aliases_are_compatible() {
    let renamed = RELEASED
        .replace(
            "struct Old { pub id: u32 }",
            "struct New { pub id: u32 } #[deprecated] pub type Old = New;",
        )
        .replace("impl Old", "impl net::New")
        .replace("&Old", "&net::New")
        .replace("Kind", "Class")
        .replace("fn send(&self);", "fn send(&self); fn flush(&self) {}")
        + "pub use Class as Kind; pub fn close() {}";
    assert_eq!(check(&api(&renamed), &list(&api(RELEASED)), ""), [""; 0]);
}

#[test]
fn each_kind_of_breaking_change_is_reported() {
    let released = list(&api(RELEASED));
    for (old, new, fact) in [
        ("pub fn open", "fn open", "sample::open\t"),
        ("pub mod net", "mod net", "sample::net::Old\t"),
        ("(&self) -> u32", "(&mut self) -> u32", ".id fn(&Self) -> u32"),
        ("pub id: u32", "pub id: u32, pub more: u8", "literal {id}"),
        ("B(u8)", "B(u8), C", "exhaustive {A, B}"),
        ("B(u8)", "B(u16)", ".B .0 field u8"),
        ("#[derive(Clone)]", "", "impl Clone"),
        ("Handle(u8)", "Handle(*mut u8)", "impl Send"),
        ("fn send(&self);", "fn send(&self); fn flush(&self);", "requires {send}"),
    ] {
        let problems = check(&api(&RELEASED.replace(old, new)), &released, "");
        assert!(problems.iter().any(|problem| problem.contains(fact)), "{new}: {problems:?}");
    }
}

#[test]
fn an_exception_covers_only_its_lines_and_must_be_needed() {
    let released = list(&api(RELEASED));
    let changed = api(&RELEASED.replace("pub fn open", "fn open"));
    assert_eq!(check(&changed, &released, "# Why.\nsample::open\t"), [""; 0]);
    assert_eq!(check(&changed, &released, "sample::Kind\t").len(), 2);
}
