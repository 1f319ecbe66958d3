//! Flags of etcd 3.5 and 3.6 that etcd 3.7 has removed.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use norn_server::config::flags::{FlagsError, parse};
use norn_server::config::{MemberConfig, file};
use norn_tests::command::{find_old_tool, find_tool, run};

fn config(args: &[&str], env: &[(&str, &str)]) -> Result<MemberConfig, FlagsError> {
    let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Ok(MemberConfig::from_flags(&parse(&args, env)?).unwrap())
}

#[test]
fn flags_variables_and_file_keys_set_the_successor() {
    let yaml = "experimental-initial-corrupt-check: true\n\
                    experimental-snapshot-catch-up-entries: 7\nenable-v2: true\n";
    let env = [
        ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "1"),
        ("ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES", "7"),
        ("ETCD_ENABLE_V2", "true"),
    ];
    let args =
        ["--experimental-initial-corrupt-check", "--experimental-snapshot-catchup-entries", "7"];
    for config in [
        config(&args, &[]).unwrap(),
        config(&[], &env).unwrap(),
        MemberConfig::from_flags(&file::read(yaml).unwrap()).unwrap(),
    ] {
        assert!(config.gates.is_on("InitialCorruptCheck"));
        assert_eq!(config.catch_up_entries, 7);
        let warning = "--experimental-initial-corrupt-check is deprecated: use \
                           --feature-gates=InitialCorruptCheck=true";
        assert!(config.warnings.contains(&warning.to_owned()), "{:?}", config.warnings);
    }
}

#[test]
fn successor_takes_precedence_in_any_order() {
    let mut args = [
        "--experimental-compaction-batch-limit=5",
        "--experimental-initial-corrupt-check=true",
        "--experimental-enable-lease-checkpoint=true",
        "--compaction-batch-limit=6",
        "--feature-gates=InitialCorruptCheck=false",
    ];
    for _ in 0..2 {
        let config = config(&args, &[]).unwrap();
        assert_eq!((config.compact_records, config.lease_checkpoint), (6, true));
        assert!(!config.gates.is_on("InitialCorruptCheck"));
        args.reverse();
    }
    let env = [("ETCD_COMPACTION_BATCH_LIMIT", "6")];
    assert_eq!(config(&args[..1], &env).unwrap().compact_records, 6);
}

#[test]
fn errors_name_the_flag_that_was_given() {
    let text = "invalid value \"x\" for flag -experimental-corrupt-check-time: parse error";
    let error = config(&["--experimental-corrupt-check-time=x"], &[]).err();
    assert_eq!(error, Some(FlagsError::Usage(text.into())));
    let variable = "ETCD_EXPERIMENTAL_MEMORY_MLOCK";
    let error = config(&["--experimental-memory-mlock"], &[(variable, "true")]).err();
    assert_eq!(error, Some(FlagsError::Conflict(variable.into())));
}

#[test]
fn v2_flags_are_accepted_only_if_they_turn_v2_off() {
    let off = ["--enable-v2=false", "--proxy", "off", "--proxy-dial-timeout=1", "--discovery="];
    assert!(config(&off, &[]).is_ok());
    for flag in [
        "--v2-deprecation=not-yet",
        "--discovery-fallback=proxy",
        "--discovery-proxy=http://a:1",
        "--auto-compaction-mode=",
    ] {
        assert!(config(&[flag], &[]).is_ok(), "{flag}");
    }
    for flag in ["--enable-v2", "--proxy=on", "--discovery=https://example.com/token"] {
        assert!(config(&[flag], &[]).is_err(), "{flag}");
    }
}

/// The flags are taken from the help of the real program.
fn assert_every_flag_is_accepted(etcd: &Path) {
    let help = run(Command::new(etcd).arg("--help"), Duration::from_secs(30));
    let help = help.stdout + &help.stderr;
    let flag = regex::Regex::new(r"(?m)^\s+(--[a-z0-9-]+)").unwrap();
    let flags: Vec<&str> =
        flag.captures_iter(&help).map(|found| found.extract::<1>().1[0]).collect();

    let values =
        ["", "false", "off", "1", "1s", "new", "exit", "periodic", "basic", "zap", "json", "array"];
    let is_accepted =
        |flag: &str| values.iter().any(|value| parse(&[format!("{flag}={value}")], []).is_ok());

    let refused: Vec<_> = flags.iter().filter(|flag| !is_accepted(flag)).collect();
    assert!(flags.len() > 80 && refused.is_empty(), "{refused:?} of {}", flags.len());
}

#[test]
fn every_flag_of_etcd_3_5_is_accepted() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5") else { return };
    assert_every_flag_is_accepted(&etcd);
}

#[test]
fn every_flag_of_etcd_3_6_is_accepted() {
    let Some(etcd) = find_old_tool("NORN_TEST_ETCD_3_6", "etcd-3.6") else { return };
    assert_every_flag_is_accepted(&etcd);
}
