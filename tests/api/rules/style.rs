//! Rules for the source that rustfmt and clippy do not check.

use crate::{is_within, sources};

/// rustfmt's `max_width`. It does not wrap comments.
const COLUMNS_MAX: usize = 100;

/// A function with more lines of code does too much. Blank lines and comments do not count, because
/// they make it easier to read.
const FUNCTION_LINES_MAX: usize = 70;
/// Lower this with every one that is split.
const LONG_FUNCTIONS: usize = 12;

#[test]
fn long_functions_do_not_increase() {
    let mut long = Vec::new();
    for (path, text) in sources("src").into_iter().chain(sources("sim")) {
        if !is_within(&path, &["tests"]) {
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let found =
                long_functions(code).into_iter().map(|at| format!("{}:{at}", path.display()));
            long.extend(found);
        }
    }
    assert_eq!(
        long.len(),
        LONG_FUNCTIONS,
        "over {FUNCTION_LINES_MAX} lines of code:\n{}",
        long.join("\n")
    );
}

#[test]
fn blank_lines_and_comments_do_not_lengthen_a_function() {
    let function = |body: String| format!("impl A {{\n    pub fn a() {{\n{body}    }}\n}}\n");
    let step = "        // Why.\n        step();\n\n";

    // The signature and the closing brace are lines of code too.
    assert_eq!(long_functions(&function(step.repeat(FUNCTION_LINES_MAX - 2))), [""; 0]);
    assert_eq!(long_functions(&function(step.repeat(FUNCTION_LINES_MAX - 1))), ["2: 71"]);
}

/// The number of the first line of each long function, with its lines of code.
fn long_functions(source: &str) -> Vec<String> {
    let lines: Vec<&str> = source.lines().collect();
    let mut long = Vec::new();

    for start in 0..lines.len() {
        let Some(function) = function_at(&lines[start..]) else { continue };

        let code_lines = function.iter().filter(|line| is_code(line)).count();
        if code_lines > FUNCTION_LINES_MAX {
            long.push(format!("{}: {code_lines}", start + 1));
        }
    }

    long
}

/// The lines of the function that begins with the first line, if one does.
fn function_at<'a>(lines: &'a [&'a str]) -> Option<&'a [&'a str]> {
    let signature = lines[0].trim_start();
    let is_qualifier = |word: &&str| word.starts_with("pub") || ["async", "const"].contains(word);
    if signature.split(' ').find(|word| !is_qualifier(word))? != "fn" {
        return None;
    }

    // rustfmt ends a function at the indentation of its signature.
    let indentation = lines[0].strip_suffix(signature)?;
    let is_last = |line: &&str| {
        let rest = line.strip_prefix(indentation).unwrap_or_default();
        !rest.starts_with(' ') && rest.ends_with(['}', ';'])
    };

    let last = lines.iter().position(is_last)?;
    Some(&lines[..=last])
}

fn is_code(line: &str) -> bool {
    let text = line.trim_start();
    !text.is_empty() && !text.starts_with("//")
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
