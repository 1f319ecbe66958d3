//! The first difference between two values, so that a failure fits on a screen.

use std::fmt::Debug;

/// Names the first field in which two values differ, and shows it for both.
pub(crate) fn first_difference(actual: &impl Debug, expected: &impl Debug) -> String {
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
    use norn_proto::etcdserverpb::RangeResponse;
    use norn_proto::mvccpb::KeyValue;

    use super::*;

    fn response(versions: &[i64]) -> RangeResponse {
        let kvs = versions.iter().map(|&version| KeyValue { version, ..Default::default() });
        RangeResponse { kvs: kvs.collect(), ..Default::default() }
    }

    #[test]
    fn names_the_field_or_the_missing_item() {
        assert_eq!(
            first_difference(&response(&[1, 2, 3]), &response(&[1, 5, 4])),
            "first difference in .kvs[1]\n  actual:   version: 2\n  expected: version: 5"
        );
        let shorter = first_difference(&response(&[1]), &response(&[1, 2]));
        assert!(
            shorter.contains(".kvs[1]\n  actual:   nothing more\n  expected: KeyValue {"),
            "{shorter}"
        );
    }
}
