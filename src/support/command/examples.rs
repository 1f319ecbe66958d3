//! The examples in the help of commands. [`crate::flags::CliSpec::parse_with_examples`] describes
//! their format.

/// The `Examples:` section of a command's help, with an empty line after it. Empty if `examples`
/// has none for the command.
pub(crate) fn section(examples: &str, program: &str, path: &[&str]) -> String {
    let title = format!("[{}]", path.join(" "));
    let lines = examples.lines().skip_while(|line| *line != title).skip(1);
    let lines = lines.take_while(|line| !line.is_empty());
    let text: String = lines.flat_map(|line| ["  ", line, "\n"]).collect();
    if text.is_empty() {
        text
    } else {
        format!("Examples:\n{}\n", text.replace("{program}", program))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_has_only_the_examples_of_its_command() {
        let examples = "[a b]\n# Why\n{program} a b\n\n[a]\n{program} a\n";
        assert_eq!(section(examples, "p", &["a", "b"]), "Examples:\n  # Why\n  p a b\n\n");
        assert_eq!(section(examples, "p", &["a"]), "Examples:\n  p a\n\n");
        assert_eq!(section(examples, "p", &["b"]), "");
    }
}
