//! Only the differences between two values, so that a failure fits on a screen.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// Further rows that differ are only counted.
const ROWS_MAX: usize = 20;

/// A state as text, by the names of its parts.
pub type Rows = BTreeMap<String, String>;

/// Lists the rows in which two states differ: each row's name, and under it both values with the
/// names of their sides. `None` if the states are equal.
pub fn differing_rows(sides: [(&str, &Rows); 2]) -> Option<String> {
    let [(one_name, one), (other_name, other)] = sides;
    let differs = |row: &&String| one.get(*row) != other.get(*row);
    let differing: BTreeSet<_> = one.keys().chain(other.keys()).filter(differs).collect();

    let width = one_name.len().max(other_name.len()) + 1;
    let mut lines = Vec::new();
    for row in differing.iter().take(ROWS_MAX) {
        lines.push((*row).clone());

        for (name, rows) in sides {
            let value = rows.get(*row).map_or("no such row", String::as_str);
            lines.push(format!("  {:width$} {value}", format!("{name}:")));
        }
    }

    if differing.len() > ROWS_MAX {
        lines.push(format!("and {} more rows", differing.len() - ROWS_MAX));
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Names the first field in which two values differ, and shows it for both.
pub fn first_difference(actual: &impl Debug, expected: &impl Debug) -> String {
    let actual = format!("{actual:#?}");
    let expected = format!("{expected:#?}");
    let actual: Vec<_> = actual.lines().collect();
    let expected: Vec<_> = expected.lines().collect();

    let common = actual.iter().zip(&expected).take_while(|(one, other)| one == other).count();
    let path = enclosing_path(&actual[..common]);
    let actual = item_at(&actual[common..]);
    let expected = item_at(&expected[common..]);

    format!(
        "first difference in {}\n  actual:   {actual}\n  expected: {expected}",
        if path.is_empty() { "the result" } else { &path }
    )
}

/// Lists the fields that differ between two states of a struct that has no lists.
pub fn changed_fields(before: &impl Debug, after: &impl Debug) -> String {
    let before = format!("{before:?}");
    let after = format!("{after:?}");

    let changed = fields(&before).zip(fields(&after)).filter(|(old, new)| old != new);
    let changed: Vec<_> =
        changed.map(|((name, old), (_, new))| format!("{name} {old} -> {new}")).collect();

    if changed.is_empty() { "nothing".to_owned() } else { changed.join(", ") }
}

/// The names and values of the innermost fields in the `Debug` form of a struct.
fn fields(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = text.split([',', '{', '}']).filter_map(|field| field.trim().split_once(": "));

    // The value of a newtype stands between its parentheses.
    pairs.map(|(name, value)| {
        (name, value.trim_end_matches(')').rsplit('(').next().unwrap_or(value))
    })
}

/// The fields and lists that are still open after these lines, as in `.kvs[1]`.
fn enclosing_path(lines: &[&str]) -> String {
    // Each line that is still open has the number of its items so far.
    let mut open: Vec<(&str, usize)> = Vec::new();

    for line in lines {
        let text = line.trim();
        if text.ends_with(['{', '[', '(']) {
            open.push((text, 0));
            continue;
        }

        if text.starts_with(['}', ']', ')']) {
            open.pop();
        }
        if let Some((_, items)) = open.last_mut() {
            *items += 1;
        }
    }

    let name = |(line, items): &(&str, usize)| {
        let field = line.split_once(": ").map_or(String::new(), |(field, _)| format!(".{field}"));
        if line.ends_with('[') { format!("{field}[{items}]") } else { field }
    };
    open.iter().map(name).collect()
}

/// The item that begins with the first line, on one line.
fn item_at(lines: &[&str]) -> String {
    let Some(first) = lines.first().filter(|line| !line.trim().starts_with([']', '}'])) else {
        return "nothing more".to_owned();
    };

    let depth = |line: &str| line.len() - line.trim_start().len();
    let inner = lines[1..].iter().take_while(|line| depth(line) > depth(first)).count();
    let item_len = if inner > 0 { inner + 2 } else { 1 };

    let item: Vec<_> = lines.iter().take(item_len).map(|line| line.trim()).collect();
    item.join(" ").trim_end_matches(',').to_owned()
}

#[cfg(test)]
mod tests {
    use norn_raft::{Entry, Index, Message, Term};

    use super::*;

    fn response(terms: &[u64]) -> Message {
        let entries = terms.iter().map(|&term| Entry { term: Term(term), ..Entry::default() });
        Message { entries: entries.collect(), ..Message::default() }
    }

    #[test]
    fn lists_every_differing_row_with_both_names() {
        let rows = |rows: &[(&str, &str)]| -> Rows {
            rows.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let one = rows(&[("a", "1"), ("b", "2"), ("c", "3")]);
        let other = rows(&[("a", "1"), ("b", "5")]);

        let listed = differing_rows([("n1", &one), ("n10", &other)]).unwrap();
        assert_eq!(listed, "b\n  n1:  2\n  n10: 5\nc\n  n1:  3\n  n10: no such row");
        assert_eq!(differing_rows([("n1", &one), ("n2", &one)]), None);

        let many: Rows = (0..23).map(|row| (row.to_string(), String::new())).collect();
        let listed = differing_rows([("n1", &many), ("n2", &Rows::new())]).unwrap();
        assert!(listed.ends_with("\nand 3 more rows"), "{listed}");
    }

    #[test]
    fn names_only_the_fields_that_have_changed() {
        let before = Message { term: Term(1), commit: Index(4), ..Message::default() };
        let after = Message { commit: Index(6), reject: true, ..before.clone() };

        assert_eq!(changed_fields(&before, &after), "commit 4 -> 6, reject false -> true");
        assert_eq!(changed_fields(&before, &before), "nothing");
    }

    #[test]
    fn names_the_field_or_the_missing_item() {
        let other = first_difference(&response(&[1, 2, 3]), &response(&[1, 5, 4]));
        assert!(other.starts_with("first difference in .entries[1]"), "{other}");

        let shorter = first_difference(&response(&[1]), &response(&[1, 2]));
        assert!(
            shorter.contains(".entries[1]\n  actual:   nothing more\n  expected: Entry {"),
            "{shorter}"
        );
    }
}
