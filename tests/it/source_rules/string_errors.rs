//! Errors are typed.

use super::{is_within, sources};

/// Lower this with every one that is removed.
const STRING_ERRORS: usize = 9;

#[test]
fn string_errors_do_not_increase() {
    let mut files = Vec::new();
    for (path, text) in sources("src") {
        let count = count_string_errors(&text);
        if count > 0 && !is_within(&path, &["examples", "tests"]) {
            files.push((path, count));
        }
    }
    let count: usize = files.iter().map(|(_, count)| count).sum();
    assert_eq!(count, STRING_ERRORS, "uses of Result<_, String>: {files:?}");
}

#[test]
fn only_the_error_type_counts() {
    let text = "fn a() -> Result<Vec<(u8, String)>,\n String,\n> // Result<(), String>
        fn b(f: impl Fn() -> Result<Box<dyn Fn() -> u8>, String>) -> Result<Map<u8, String>, E>
        fn c() -> io::Result<String>";
    assert_eq!(count_string_errors(text), 2);
}

fn count_string_errors(text: &str) -> usize {
    let code = text.lines().flat_map(|line| line.split("//").next().unwrap_or(line).chars());
    let code: String = code.filter(|c| !c.is_whitespace()).collect();
    let code = code.replace("->", "");
    let has_string_error = |rest: &str| {
        let mut depth = 1;
        let end = rest.find(|c| {
            depth += i32::from(c == '<') - i32::from(c == '>');
            depth == 0
        });
        rest[..end.unwrap_or(0)].trim_end_matches(',').ends_with(",String")
    };
    code.match_indices("Result<")
        .filter(|(at, name)| has_string_error(&code[at + name.len()..]))
        .count()
}
