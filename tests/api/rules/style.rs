//! Rules for the source that rustfmt and clippy do not check.

use crate::{is_within, sources};

/// rustfmt's `max_width`. It does not wrap comments.
const COLUMNS_MAX: usize = 100;

/// A longer function does not fit on a screen.
const FUNCTION_LINES_MAX: usize = 70;
/// Lower this with every one that is split.
const LONG_FUNCTIONS: usize = 12;

#[test]
fn long_functions_do_not_increase() {
    let mut long = Vec::new();
    for (path, text) in sources("src").into_iter().chain(sources("sim")) {
        if !is_within(&path, &["tests"]) {
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let found = long_functions(code).map(|at| format!("{}:{at}", path.display()));
            long.extend(found);
        }
    }
    assert_eq!(long.len(), LONG_FUNCTIONS, "over {FUNCTION_LINES_MAX} lines:\n{}", long.join("\n"));
}

/// The first line and the length of each. rustfmt ends a function at its own indentation.
fn long_functions(code: &str) -> impl Iterator<Item = String> {
    let lines = Vec::from_iter(code.lines());
    (0..lines.len()).filter_map(move |at| {
        let text = lines[at].trim_start();
        let is_prefix = |word: &&str| word.starts_with("pub") || ["async", "const"].contains(word);
        text.split(' ').find(|word| !is_prefix(word)).filter(|word| *word == "fn")?;
        let indentation = &lines[at][..lines[at].len() - text.len()];
        let is_last = |line: &&str| {
            line.strip_prefix(indentation)
                .is_some_and(|it| !it.starts_with(' ') && it.ends_with(['}', ';']))
        };
        let len = lines[at..].iter().position(is_last)? + 1;
        (len > FUNCTION_LINES_MAX).then(|| format!("{}: {len}", at + 1))
    })
}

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
