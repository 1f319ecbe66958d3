//! The difference between two values of a user, whose hash maps print their entries in any order.

use std::fmt::{self, Debug};
use std::iter::Peekable;
use std::str::Lines;

use norn_harness::difference::first_difference;

/// Names the first field in which two unequal values differ.
pub(crate) fn describe(actual: &impl Debug, expected: &impl Debug) -> String {
    let actual = Sorted::of(actual);
    let expected = Sorted::of(expected);

    if actual == expected {
        return format!("they print the same, but are not equal. Is a number NaN?\n{actual:?}");
    }
    first_difference(&actual, &expected)
}

/// A value's multi-line `Debug` form, with the entries of each map and set in order.
#[derive(PartialEq)]
pub(crate) struct Sorted(String);

impl Sorted {
    pub(crate) fn of(value: &impl Debug) -> Sorted {
        let text = format!("{value:#?}");

        Sorted(read_items(&mut text.lines().peekable(), 0).concat())
    }
}

impl Debug for Sorted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Reads the items that are indented by at least `depth`, each with the lines inside it.
fn read_items(lines: &mut Peekable<Lines>, depth: usize) -> Vec<String> {
    let depth_of = |line: &str| line.len() - line.trim_start().len();
    let mut items: Vec<String> = Vec::new();

    while let Some(line) = lines.next_if(|line| depth_of(line) >= depth) {
        let mut inner = read_items(lines, depth_of(line) + 1);

        // A struct has its name before the brace, and a map or a set has none.
        if line.trim() == "{" || line.ends_with(": {") {
            inner.sort();
        }

        let text = format!("{line}\n{}", inner.concat());
        match items.last_mut() {
            Some(item) if line.trim_start().starts_with(['}', ']', ')']) => *item += &text,
            _ => items.push(text),
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn order_of_a_hash_map_is_no_difference_but_that_of_a_list_is() {
        let state = |list: [u8; 2]| {
            let entries = (0..50).map(|key| ((key, "key"), vec![Some(key)]));
            (entries.collect::<HashMap<_, _>>(), list)
        };

        assert_eq!(Sorted::of(&state([1, 2])), Sorted::of(&state([1, 2])));

        let difference = describe(&state([2, 1]), &state([1, 2]));
        assert!(difference.ends_with("[0]\n  actual:   2\n  expected: 1"), "{difference}");
    }
}
