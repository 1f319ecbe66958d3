//! `nornctl` and `nornutl` accept each flag of etcd's tools at the same positions. The commands and
//! flags are read from the help of those tools. Each command line ends with `--help`, so no command
//! runs.

use std::path::Path;
use std::process::Command;

use norn_command::flags::{CliSpec, ParseOutcome};
use norn_tests::command::{etcdctl, etcdutl};

/// Commands with which the global flags are tried: one of each depth.
const GLOBAL_FLAG_COMMANDS: [&str; 2] = ["defrag", "snapshot save"];

/// The stdout of a command line that the tool accepts.
fn output(tool: &Path, args: &[String]) -> Option<String> {
    let output = Command::new(tool).args(args).env_clear().output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// The command that a help text describes, from its usage line.
fn described_command(help: &str) -> String {
    let usage = help.lines().skip_while(|line| *line != "Usage:").nth(1).expect("a usage line");
    let is_name = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let names = usage.split_whitespace().skip(1).take_while(is_name);
    names.take_while(|word| !word.starts_with('-')).collect::<Vec<_>>().join(" ")
}

/// The names in the lists of commands of a help text.
fn subcommands(help: &str) -> Vec<String> {
    let is_list = |title: &str| title.ends_with(" commands") || title == "Available Commands:";
    let lists = help.split("\n\n").filter_map(|section| section.split_once('\n'));
    let rows = lists.filter(|(title, _)| is_list(title)).flat_map(|(_, rows)| rows.lines());
    let names = rows.filter(|row| row.starts_with("  ")).filter_map(|row| row.split(' ').nth(2));
    names.map(str::to_owned).collect()
}

/// The ways to write each flag of a help text, with a valid value.
fn spellings(help: &str) -> Vec<Vec<String>> {
    let row = regex::Regex::new(r"(?m)^  (?:(-\w), |    )(--[\w-]+)(?: (\w+))?  ").unwrap();
    let mut all = Vec::new();
    for flag in row.captures_iter(help).filter(|flag| &flag[2] != "--help") {
        let value = flag.get(3).map(|kind| if kind.as_str() == "duration" { "1s" } else { "1" });
        for name in [flag.get(1), flag.get(2)].into_iter().flatten() {
            all.push([name.as_str()].into_iter().chain(value).map(str::to_owned).collect());
        }
        all.push(vec![format!("{}={}", &flag[2], value.unwrap_or("true"))]);
    }
    all
}

/// Every command, alone and with each of its flags at each position.
fn command_lines(tool: &Path, global_flags: &[Vec<String>]) -> Vec<Vec<String>> {
    let help_flag = ["--help".to_owned()];
    let mut lines = Vec::new();
    let mut paths = vec![Vec::new()];
    while let Some(path) = paths.pop() {
        let line = [&path[..], &help_flag].concat();
        let help = output(tool, &line).expect("a help text");
        paths.extend(subcommands(&help).into_iter().map(|name| [&path[..], &[name]].concat()));
        let mut flags = spellings(&help);
        if GLOBAL_FLAG_COMMANDS.contains(&path.join(" ").as_str()) {
            flags.extend_from_slice(global_flags);
        }
        for flag in flags {
            let insert = |at| [&path[..at], &flag, &path[at..], &help_flag].concat();
            lines.extend((0..=path.len()).map(insert));
        }
        lines.push(line);
    }
    lines
}

fn assert_same_placement(tool: &Path, own: &CliSpec, lines: &[Vec<String>]) {
    let compare = |line: &Vec<String>| {
        let expected = output(tool, line).map(|help| described_command(&help));
        let found = match own.parse(line, &[]) {
            Ok(ParseOutcome::Help(help)) => Some(described_command(&help)),
            Ok(ParseOutcome::Run(line)) => panic!("{line:?} would run"),
            Err(_) => None,
        };
        (found != expected).then(|| format!("{}: {found:?}, not {expected:?}", line.join(" ")))
    };
    let differences: Vec<String> = std::thread::scope(|scope| {
        let run = |lines: &[Vec<String>]| lines.iter().filter_map(compare).collect::<Vec<_>>();
        let halves = lines.chunks(lines.len().div_ceil(2));
        let jobs: Vec<_> = halves.map(|lines| scope.spawn(move || run(lines))).collect();
        jobs.into_iter().flat_map(|job| job.join().unwrap()).collect()
    });
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn has_line(lines: &[Vec<String>], line: &str) -> bool {
    lines.iter().any(|words| words.join(" ") == line)
}

#[test]
fn nornctl_accepts_flags_where_etcdctl_does() {
    let Some(etcdctl) = etcdctl() else { return };
    let global_flags = spellings(&output(&etcdctl, &["options".to_owned()]).unwrap());
    let lines = command_lines(&etcdctl, &global_flags);
    assert!(has_line(&lines, "endpoint --cluster status --help"));
    assert!(has_line(&lines, "snapshot -w 1 save --help"));
    assert_same_placement(&etcdctl, &norn_ctl::flag_defaults::grammar("etcdctl"), &lines);
}

#[test]
fn nornutl_accepts_flags_where_etcdutl_does() {
    let Some(etcdutl) = etcdutl() else { return };
    // The help of each command lists the global flags.
    let lines = command_lines(&etcdutl, &[]);
    assert!(has_line(&lines, "snapshot --timeout 1s restore --help"));
    assert_same_placement(&etcdutl, &norn_utl::cli::flag_defaults::cli_spec("etcdutl"), &lines);
}

#[test]
fn help_of_each_command_has_the_global_flags() {
    use norn_tests::command::{nornbackup_path, nornbench_path, nornctl_path, nornutl_path};
    for (program, command, flag) in [
        (nornctl_path(), "get", "--write-out"),
        (nornutl_path(), "hashkv", "--write-out"),
        (nornbackup_path(), "follow", "--endpoints"),
        (nornbench_path(), "put", "--endpoints"),
    ] {
        let output = |args: &[&str]| {
            let mut command = std::process::Command::new(program);
            norn_tests::command::run(command.args(args), std::time::Duration::from_secs(30)).ok()
        };
        let help = output(&[command, "--help"]);
        assert!(help.contains(flag), "{}: {help}", program.display());
    }
}

#[test]
fn completion_and_man_pages_know_the_commands_and_their_flags() {
    let nornctl = |args: &[&str]| {
        let args: Vec<String> = args.iter().map(|&word| word.to_owned()).collect();
        output(norn_tests::command::nornctl_path(), &args).expect("success")
    };

    let complete = |words: &str| {
        let script = format!(
            r#"eval "$1"; COMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
               _nornctl nornctl "${{COMP_WORDS[-1]}}" "${{COMP_WORDS[-2]}}"; echo "${{COMPREPLY[*]}}""#
        );
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("script"), nornctl(&["completion", "bash"])).unwrap();

        let source = format!("source {}/script", dir.path().display());
        output(Path::new("/bin/bash"), &["-c".to_owned(), script, "-".to_owned(), source]).unwrap()
    };
    assert_eq!(complete("nornctl member pro"), "promote\n");
    assert_eq!(complete("nornctl get --keys"), "--keys-only\n");

    for shell in ["fish", "powershell", "zsh"] {
        assert!(nornctl(&["completion", shell]).contains("keys-only"), "{shell}");
    }

    let pages = tempfile::tempdir().unwrap();
    nornctl(&["__man", pages.path().to_str().unwrap()]);
    let page = std::fs::read_to_string(pages.path().join("nornctl-member-add.1")).unwrap();
    assert!(page.contains("learner") && page.contains("nornctl member add"), "{page}");
}
