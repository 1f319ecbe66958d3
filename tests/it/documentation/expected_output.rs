//! Compares the output of commands with the `text` block that follows them in the manual.

use norn_tests::page;
use regex::Regex;

/// Member, cluster and lease IDs, which differ in every run.
const IDS: &str = r"\b[0-9a-f]{12,16}\b";
const TIMES: &str = r"\d{4}-\d\d-\d\dT[\d:.]+Z";
const ADDRESSES: &str = r"[\w.]+:\d{4,5}\b";
/// A number or a duration.
const NUMBERS: &str = r"\b\d+(\.\d+)?([mµ]?s)?\b";
/// Members are listed in the order of their random IDs.
const MEMBER_LISTS: &str = r"\bn\d( (and )?n\d)+\b";

/// The output that a page shows after the `sh` block that starts with `start`.
#[track_caller]
pub(crate) fn shown_after(name: &str, start: &str) -> String {
    let text = page::read(name);
    let section = text.split("```sh\n").find(|section| section.starts_with(start));

    let output = page::blocks(section.unwrap_or_default(), "text").into_iter().next();
    output.unwrap_or_else(|| panic!("{name} shows no output after {start:?}"))
}

/// Checks that `actual` is the output that the page shows, apart from IDs.
#[track_caller]
pub(crate) fn assert_output(name: &str, start: &str, actual: &str) {
    assert_matches(&shown_after(name, start), actual, IDS);
}

/// Like [`assert_output`], for output whose figures depend on the machine or on the load.
#[track_caller]
pub(crate) fn assert_wording(name: &str, start: &str, actual: &str) {
    let variable = [IDS, TIMES, ADDRESSES, NUMBERS, MEMBER_LISTS].join("|");
    assert_matches(&shown_after(name, start), actual, &variable);
}

/// In `shown`, a line with three dots stands for output that the page leaves out.
#[track_caller]
fn assert_matches(shown: &str, actual: &str, variable: &str) {
    let excerpts: Vec<String> =
        shown.split("...\n").map(|excerpt| regex::escape(&normalize(excerpt, variable))).collect();
    let pattern = Regex::new(&format!("(?s)^{}$", excerpts.join(".*"))).expect("a pattern");

    assert!(
        pattern.is_match(&normalize(actual, variable)),
        "the page shows:\n{shown}\nbut the output is:\n{actual}"
    );
}

/// Masks the variable parts of an output, and the padding that depends on their width.
fn normalize(output: &str, variable: &str) -> String {
    let masked = Regex::new(variable).expect("a pattern").replace_all(output, "#");
    let padding = Regex::new(" +|─+").expect("a pattern");

    padding.replace_all(&masked, " ").into_owned()
}
