//! Rules for the source that rustfmt and clippy do not check.

use super::sources;

/// rustfmt's `max_width`. It does not wrap comments.
const COLUMNS_MAX: usize = 100;

#[test]
fn comments_fit_the_line_width() {
    let mut too_long = Vec::new();
    for (path, text) in sources("") {
        let mut is_in_code_block = false;
        for (index, line) in text.lines().enumerate() {
            let is_comment = line.trim_start().starts_with("//");
            is_in_code_block ^= is_comment && line.contains("```");
            // Commands, diagrams and the rows of tables cannot be wrapped.
            let is_prose = is_comment && !is_in_code_block && !line.ends_with('|');
            if is_prose && line.chars().count() > COLUMNS_MAX {
                too_long.push(format!("{}:{}", path.display(), index + 1));
            }
        }
    }
    assert!(too_long.is_empty(), "over {COLUMNS_MAX} columns:\n{}", too_long.join("\n"));
}
