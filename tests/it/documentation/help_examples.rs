//! Every command of the tools has an example in its help, and the tool accepts each example's
//! command and flags. `--help` is appended to them, so none runs.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use norn_tests::command::{nornbackup_path, nornctl_path, nornutl_path, run, server_path};
use regex::Regex;

pub(super) fn help(program: &Path, args: &[String]) -> String {
    run(Command::new(program).args(args).arg("--help"), Duration::from_secs(30)).ok()
}

/// The titles and the bodies of the sections of a help text.
fn sections(help: &str) -> impl Iterator<Item = (&str, &str)> {
    help.split("\n\n").filter_map(|section| section.split_once('\n'))
}

pub(super) fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let lists = sections(help).filter(|(title, _)| title.to_lowercase().contains("commands"));
    lists.flat_map(|(_, rows)| rows.lines()).filter_map(|row| row.split_whitespace().next())
}

/// The arguments of each call of `name` in the examples, up to `--` or the shell's syntax.
fn example_calls(help: &str, name: &str) -> Vec<Vec<String>> {
    let word = Regex::new(r"'[^']*'|[^\s()']+").unwrap();
    let examples = sections(help).find(|(title, _)| *title == "Examples:");
    let text = examples.map_or("", |(_, text)| text).replace("\\\n", "");
    let commands = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let arguments = |line: &str| -> Option<Vec<String>> {
        let mut words = word.find_iter(line).map(|word| word.as_str());
        words.find(|word| *word == name)?;
        let words = words.take_while(|word| !["--", "<", ">", "|"].contains(word));
        Some(words.map(|word| word.trim_matches('\'').to_owned()).collect())
    };
    commands.filter_map(arguments).collect()
}

/// `known` is one of the commands. It shows that their lists were understood.
fn assert_every_command_has_an_example(program: &Path, name: &str, known: &str) {
    let mut paths = vec![Vec::new()];
    let mut checked = Vec::new();
    while let Some(path) = paths.pop() {
        let text = help(program, &path);
        let command = path.join(" ");
        paths.extend(subcommands(&text).map(|sub| [&path[..], &[sub.to_owned()]].concat()));
        if path.is_empty() {
            continue;
        }
        let calls = example_calls(&text, name);
        let has_example = calls.iter().any(|call| call.starts_with(&path));
        assert!(has_example, "{name} {command} has no example: add one to its examples.txt");
        for call in calls {
            let described = help(program, &call);
            // A misspelt subcommand would print the help of its group.
            assert_eq!(subcommands(&described).next(), None, "{name} {}", call.join(" "));
        }
        checked.push(command);
    }
    assert!(checked.iter().any(|command| command == known), "{checked:?}");
}

#[test]
fn every_nornctl_command_has_a_valid_example() {
    assert_every_command_has_an_example(nornctl_path(), "nornctl", "role grant-permission");
}

#[test]
fn every_nornutl_command_has_a_valid_example() {
    assert_every_command_has_an_example(nornutl_path(), "nornutl", "snapshot restore");
}

#[test]
fn every_nornbackup_command_has_a_valid_example() {
    assert_every_command_has_an_example(nornbackup_path(), "nornbackup", "undo");
}

#[test]
fn help_of_the_proxies_names_nornd() {
    if norn_tests::command::server_is_etcd() {
        return;
    }
    for command in ["gateway", "grpc-proxy"] {
        let text = help(server_path(), &[command.to_owned()]);
        assert!(text.contains(&format!("Usage:\n  nornd {command} start")), "{text}");
    }
}
