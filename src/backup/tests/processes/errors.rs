//! Each mistake and each kind of damage gets a message that names it.

use std::fs;

use crate::support::Backup;

const SEGMENT: &str = "timeline-1/log/00000000/000000000003";

/// A copy of a fixture, with its key in `key`.
fn fixture(name: &str) -> Backup {
    let (backup, data) = (Backup::new(""), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/format-1"));
    let source = format!("{data}/{name}");
    for entry in walkdir::WalkDir::new(&source).into_iter().map(Result::unwrap) {
        let copy = backup.path("backup").join(entry.path().strip_prefix(&source).unwrap());
        match entry.file_type().is_dir() {
            true => fs::create_dir(copy).unwrap(),
            false => drop(fs::copy(entry.path(), copy).unwrap()),
        }
    }
    fs::copy(format!("{data}/key"), backup.path("key")).unwrap();
    backup
}

#[test]
fn damaged_objects_are_named_with_what_remains() {
    let backup = fixture("plain");
    let path = backup.path("backup").join(SEGMENT);
    let neighbour = fs::read(path.with_file_name("000000000002")).unwrap();
    for (content, problem) in
        [(Some(&b"rot"[..]), "is corrupt"), (Some(&neighbour), "is foreign"), (None, "is missing")]
    {
        content
            .map_or_else(|| fs::remove_file(&path), |content| fs::write(&path, content))
            .unwrap();
        let named = format!("{SEGMENT} {problem}");
        backup.assert_fails("verify", &[&named, "3 to 3"]);
        backup.assert_fails("restore --to=latest --output=x", &[&named, "earlier point: --to 3 "]);
        backup.restore("--to=3");
    }
    let files = fs::read_dir(backup.dir.path()).unwrap().count();
    assert_eq!(files, 3, "a failed restore leaves no file");
}

#[test]
fn wrong_keys_are_named() {
    let backup = fixture("encrypted");
    fs::write(backup.path("other"), "1".repeat(64)).unwrap();
    fs::write(backup.path("passphrase"), "hunter2").unwrap();
    for (flag, problem) in [
        ("", "manifest is encrypted: pass --encryption-key-file"),
        (" --encryption-key-file=other", "manifest is encrypted with another key"),
        (" --encryption-key-file=passphrase", "\"passphrase\": expected 32 random bytes"),
        (" --encryption-key-file=", "No such file"),
    ] {
        for command in ["list", "verify", "restore --to=latest --output=x"] {
            backup.assert_fails(&format!("{command}{flag}"), &[problem]);
        }
    }
    fixture("plain").assert_fails("list --encryption-key-file=key", &["is not encrypted"]);
}

#[test]
fn invalid_arguments_are_named_and_nothing_is_overwritten() {
    let mut backup = fixture("plain");
    let key = fs::read(backup.path("key")).unwrap();
    for (line, problem) in [
        ("restore --to=latest --output=key", "--output \"key\": it exists"),
        ("restore --to=latest --output=no/x", "existing directory"),
        ("restore --to=latest", "--output is required"),
        ("restore --output=x", "--to is required"),
        ("restore --output=x --to 10m ago", "needs quotes"),
        ("restore --output=x --to=yesterday", "--to \"yesterday\": expected a revision"),
        ("restore --output=x --to=2001-01-01T00:00Z", "begins later"),
        ("restore --output=x --to=99", "ends earlier"),
        ("restore --output=x --to=4 --compact-revision=5", "between 0 and 4"),
        ("restore --output=x --to=4 --timeline=2", "timeline 1: from"),
        ("undo --to=4", "--prefix is required"),
        ("follow --retention=7", "--retention \"7\": expected a positive duration"),
    ] {
        backup.assert_fails(line, &[problem]);
    }
    assert_eq!(fs::read(backup.path("key")).unwrap(), key);
    for (target, problem) in [("absent", "No such file"), ("gs://bucket", "expected a directory")] {
        backup.target = target.to_owned();
        backup.assert_fails("list", &[target, problem]);
    }
    assert!(!backup.path("absent").exists());
}
