//! Rules for the source that rustfmt and clippy do not check.

use std::path::Path;

/// rustfmt's `max_width`. It does not wrap comments.
const COLUMNS_MAX: usize = 100;

#[test]
fn comments_fit_the_line_width() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let entries = walkdir::WalkDir::new(&root).min_depth(1).into_iter();
    let (mut files, mut too_long) = (0, Vec::new());
    for entry in entries.filter_entry(|entry| entry.file_name() != "target") {
        let path = entry.unwrap().into_path();
        if path.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        files += 1;
        let mut is_in_code_block = false;
        for (index, line) in std::fs::read_to_string(&path).unwrap().lines().enumerate() {
            let is_comment = line.trim_start().starts_with("//");
            is_in_code_block ^= is_comment && line.contains("```");
            // Commands, diagrams and the rows of tables cannot be wrapped.
            let is_prose = is_comment && !is_in_code_block && !line.ends_with('|');
            if is_prose && line.chars().count() > COLUMNS_MAX {
                too_long.push(format!("{}:{}", path.display(), index + 1));
            }
        }
    }
    assert!(files > 0, "no source in {}", root.display());
    assert!(too_long.is_empty(), "over {COLUMNS_MAX} columns:\n{}", too_long.join("\n"));
}
