//! A command line without its secrets.

/// Returns the arguments with `****` for the value of each of `secret_flags`.
pub fn hide(args: &[String], secret_flags: &[&str]) -> Vec<String> {
    let is_secret = |flag: &str| secret_flags.contains(&flag.trim_start_matches('-'));
    let previous_args = [""].into_iter().chain(args.iter().map(String::as_str));

    let shown = args.iter().zip(previous_args).map(|(arg, previous)| match arg.split_once('=') {
        _ if is_secret(previous) => "****".to_owned(),
        Some((flag, _)) if is_secret(flag) => format!("{flag}=****"),
        _ => arg.clone(),
    });
    shown.collect()
}
