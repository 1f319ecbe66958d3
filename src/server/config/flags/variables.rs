//! Settings from environment variables. No value of a variable is logged: an unknown one may be a
//! password for another program.

use norn_go::{NotUtf8Error, quote};

use super::{DeprecatedFlag, Flag, FlagValues, FlagsError, KnownFlag, find, value};
use crate::config::flags::removed::removed_mode_advice;
use crate::config::flags::security::{UnusedSetting, find_misspelt};

const PREFIX: &str = "ETCD_";

/// With `no`, Bitnami's image refuses to start without authentication.
const ALLOW_NO_AUTH: &str = "ALLOW_NONE_AUTHENTICATION";
/// With one of these, the start script of Bitnami's image enables authentication.
const ROOT_PASSWORDS: &[&str] = &["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"];

/// The words with which programs name the TLS files of their client, after `ETCD_CLIENT_`.
const CLIENT_FILE_WORDS: &[&str] =
    &["CA", "CACERT", "CERT", "CRT", "DIR", "FILE", "KEY", "PATH", "SSL", "TLS"];

const FIELD: &str = "environment-variable";

/// The variables of this process that concern the server, for [`parse_args`](super::parse_args).
///
/// # Errors
/// The variable of a flag is not UTF-8.
pub fn environment() -> Result<Vec<(String, String)>, NotUtf8Error> {
    let mut variables = norn_go::env_vars(PREFIX, |name| flag_of(name).is_some())?;
    variables.extend(norn_go::env_vars(ALLOW_NO_AUTH, |_| false)?);
    Ok(variables)
}

/// Adds the variables to the values of the command line. Beside a configuration file, only those of
/// Norn's own flags count.
pub(super) fn read(
    values: &mut FlagValues,
    mut variables: Vec<(String, String)>,
) -> Result<(), FlagsError> {
    variables.sort();
    let file = variables.iter().find(|(name, path)| name == "ETCD_CONFIG_FILE" && !path.is_empty());
    if let (Some((_, path)), Some(flag)) = (file, find("config-file"))
        && values.text(flag.name).is_empty()
    {
        values.set(flag, path.clone());
    }

    let has_file = !values.text("config-file").is_empty();
    let mut guesses = Vec::new();
    for (name, value) in variables {
        let setting = name.trim_start_matches(PREFIX).to_ascii_lowercase();
        if !has_file && let Some(advice) = removed_mode_advice(&setting, &value) {
            return Err(FlagsError::Verify(format!("remove {name}: {advice}")));
        }

        match flag_of(&name) {
            Some(known) if !has_file || known.flag().is_norn_only() => {
                read_one(values, known, name, value)?;
            }
            Some(known) if value.is_empty() || known.flag().name == "config-file" => {}
            Some(known) => values.note_ignored_beside_file(name, known.flag().name, value),
            None if asks_for_authentication(&name, &value) => {
                let text = "this environment variable does not enable authentication in Norn: \
                            unless it is enabled already, set --initial-root-password-file";
                values.notes.push(("warn", text, FIELD, name));
            }
            None if name.starts_with(PREFIX) => {
                let meant = meant_security_setting(&name);
                let spelling = name.clone();
                guesses.extend(meant.map(|flag| UnusedSetting { spelling, flag, value }));
                note_unrecognized(values, name);
            }
            None => {}
        }
    }

    // If the setting is in use under its own name, the variable is another program's.
    guesses.retain(|UnusedSetting { flag, .. }| {
        value::is_same(flag, values.text(flag.name), flag.default)
    });
    values.unused.extend(guesses);
    Ok(())
}

/// The flag of a variable. It is found in any case and with `-`, so that such a spelling can be
/// refused: to ignore it could start a member on another data directory.
fn flag_of(variable: &str) -> Option<KnownFlag> {
    let name = variable.strip_prefix(PREFIX)?.to_ascii_lowercase().replace('_', "-");
    KnownFlag::find(&name, DeprecatedFlag::find_with_successor).filter(|_| name != "version")
}

/// The security setting that an unknown variable stands for. Besides misspellings, those are the
/// forms of Bitnami's image: `ETCD_CFG_NAME`, and `ETCD_NAME_FILE` for a file with the value.
fn meant_security_setting(variable: &str) -> Option<&'static Flag> {
    let name = variable.strip_prefix(PREFIX)?;
    let name = name.strip_prefix("CFG_").unwrap_or(name);

    let is_file_of_client =
        |words: &str| words.split('_').all(|word| CLIENT_FILE_WORDS.contains(&word));
    if name.strip_prefix("CLIENT_").is_some_and(is_file_of_client) {
        return None;
    }

    find_misspelt(name).or_else(|| find_misspelt(name.strip_suffix("_FILE")?))
}

fn asks_for_authentication(name: &str, value: &str) -> bool {
    let is_no = ["no", "false", "0"].iter().any(|no| value.eq_ignore_ascii_case(no));
    (ROOT_PASSWORDS.contains(&name) && !value.is_empty()) || (name == ALLOW_NO_AUTH && is_no)
}

fn note_unrecognized(values: &mut FlagValues, name: String) {
    values.notes.push(("warn", "unrecognized environment variable", FIELD, name));
}

fn read_one(
    values: &mut FlagValues,
    known: KnownFlag,
    name: String,
    value: String,
) -> Result<(), FlagsError> {
    if values.is_set(known.flag().name) {
        return Err(FlagsError::Conflict(name));
    }
    if value.is_empty() {
        note_unrecognized(values, name);
        return Ok(());
    }
    if let Err(reason) = value::check(known.flag(), &value) {
        let quoted = quote(value.as_bytes());
        return Err(FlagsError::Verify(format!("invalid value {quoted} for {name}: {reason}")));
    }

    let proper = name.to_ascii_uppercase().replace('-', "_");
    if name != proper {
        return Err(FlagsError::Verify(format!(
            "rename the environment variable {name} to {proper}"
        )));
    }

    values.notes.push(("info", "recognized and used environment variable", "variable-name", name));
    known.set(values, value);
    Ok(())
}
