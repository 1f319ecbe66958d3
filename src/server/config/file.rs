//! The configuration file: YAML with the names of the flags as keys, and a few sections. It
//! replaces etcd's flags and environment variables, but not Norn's own. Unknown keys are skipped,
//! as in etcd, but with a warning. Whatever could drop a protection unnoticed is refused: a
//! repeated key, a second document, and an unknown key that looks like a security setting.

mod ignored_keys;
mod numbers;
mod sections;

use std::collections::BTreeMap;
use std::path::Path;

use norn_go::parse_duration_ns;
use serde_json::{Map, Value};

use self::ignored_keys::IgnoredKey;
use self::sections::{find_key, find_section};
use super::flags::removed::removed_mode_advice;
use super::flags::security::UnusedSetting;
use super::flags::value::{self, ValueError};
use super::flags::{DeprecatedFlag, FLAGS, Flag, FlagKind, FlagValues, KnownFlag};
use super::size;

/// Largest file in bytes. A file with all settings has about 5,000.
pub(crate) const FILE_BYTES_MAX: u64 = 256 << 10;

/// An error that ends the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigFileError {
    /// A line `failed to verify flags` in the log.
    Verify(String),
    /// A line on stderr.
    Line(String),
}

/// Flags that are lists in a file, not text with commas.
const LISTS: &[&str] = &[
    "log-outputs",
    "cipher-suites",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

/// Fields that etcd reads into a struct of their own. Its error messages name that struct.
const READ_AS_TEXT: &[&str] = &["cors", "host-whitelist", "feature-gates"];

/// Flags that are a number of bytes. Unlike `--memory-budget`, they take no unit.
const BYTE_COUNTS: &[&str] =
    &["quota-backend-bytes", "max-request-bytes", "flight-recorder-max-bytes"];

/// Maximum number of warnings about ignored keys. A file with more is not a configuration file.
const IGNORED_KEYS_MAX: usize = 100;

/// Loads the file at `path`, and adds Norn's own settings from `flags`. Each ignored key becomes a
/// warning in [`FlagValues::notes`].
///
/// # Errors
/// The file is missing or larger than `FILE_BYTES_MAX`, [`read`] refuses it, it contradicts
/// one of Norn's own settings in `flags`, or it lacks a protection that `flags` ask for.
pub fn load(path: &str, flags: &FlagValues) -> Result<FlagValues, ConfigFileError> {
    let failed = |error: std::io::Error| {
        ConfigFileError::Verify(format!("open {path}: {}", go_io_error(&error)))
    };
    let len = std::fs::metadata(path).map_err(failed)?.len();
    if len > FILE_BYTES_MAX {
        let text = format!("open {path}: {len} bytes are more than {FILE_BYTES_MAX}");
        return Err(ConfigFileError::Verify(text));
    }

    let bytes = std::fs::read(path).map_err(failed)?;
    let yaml = norn_go::text::decode(&bytes).map_err(|error| {
        ConfigFileError::Verify(format!("error converting YAML to JSON: yaml: {path}: {error}"))
    })?;

    // A failed write or a missing template leaves such a file.
    if yaml.trim().is_empty() {
        let text = format!("{path} is empty, so every setting would have its default: restore it");
        return Err(ConfigFileError::Verify(text));
    }

    let (mut values, ignored) = parse(&yaml)?;
    for key in ignored.iter().take(IGNORED_KEYS_MAX) {
        let text = "ignoring a key of the configuration file";
        values.notes.push(("warn", text, "reason", format!("{path}: {key}")));
    }
    values.notes.extend(flags.notes.iter().cloned());

    for flag in FLAGS.iter().filter(|flag| flag.is_norn_only()) {
        let name = flag.name;
        let beside = flags.text(flag.name);
        if !flags.is_set(name) || beside.is_empty() {
            continue;
        }

        let in_file = values.text(name);
        if values.is_set(name) && !in_file.is_empty() && !value::is_same(flag, in_file, beside) {
            return Err(ConfigFileError::Verify(format!(
                "{name} is {in_file:?} in {path}, but {beside:?} as a flag or an environment \
                 variable: remove one of them"
            )));
        }
        values.set(flag, beside.to_owned());
    }

    if let Some(UnusedSetting { spelling, flag, .. }) = flags.find_dropped(&values) {
        return Err(ConfigFileError::Verify(format!(
            "{spelling} asks for a protection, but {path} replaces the flags and environment \
             variables: set {} to that value in the file, or remove {spelling}",
            flag.name
        )));
    }

    check_ignored_data_dir(path, flags, &values)?;
    Ok(values)
}

/// Refuses to start an empty member while an ignored flag or variable names one with data.
fn check_ignored_data_dir(
    path: &str,
    flags: &FlagValues,
    values: &FlagValues,
) -> Result<(), ConfigFileError> {
    let has_member = |dir: &Path| dir.join("member").is_dir();
    let used = values.data_dir();

    match flags.find_unused("data-dir") {
        Some(UnusedSetting { spelling, value, .. })
            if has_member(value.as_ref()) && !has_member(&used) =>
        {
            Err(ConfigFileError::Verify(format!(
                "{spelling} names {value}, which has data, but {path} replaces the flags and \
                 environment variables, so the member would start empty in {}: set data-dir in the \
                 file, or remove {spelling}",
                used.display()
            )))
        }
        _ => Ok(()),
    }
}

/// Formats an I/O error as Go does.
pub(crate) fn go_io_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    }
}

/// Reads the values of a file.
///
/// # Errors
/// The text is not valid YAML, a value has the wrong type, or a key is repeated or is a misspelt
/// security setting. The message is etcd's where known.
pub fn read(yaml: &str) -> Result<FlagValues, ConfigFileError> {
    parse(yaml).map(|(values, _)| values)
}

fn parse(yaml: &str) -> Result<(FlagValues, Vec<IgnoredKey>), ConfigFileError> {
    let mut documents = read_documents(yaml).map_err(yaml_error)?;
    if documents.len() > 1 {
        let text = "the configuration file has several YAML documents, but only one can be read: \
                    remove the `---` between them";
        return Err(ConfigFileError::Verify(text.to_owned()));
    }
    let document = documents.pop().unwrap_or_default();

    let mut values = FlagValues::for_file();
    let ignored = match document {
        Value::Null => Vec::new(),
        Value::Object(fields) => read_fields(&mut values, fields)?,
        Value::String(_) => {
            let text = "the configuration file has no keys: write lines of `key: value`, with an \
                        ordinary space after each colon";
            return Err(ConfigFileError::Verify(text.to_owned()));
        }
        other => return Err(type_mismatch(kind_of(&other), "value", "embed.configYAML")),
    };

    if let Some(key) = ignored.iter().find(|key| key.is_protection()) {
        return Err(ConfigFileError::Verify(format!(
            "correct or remove what looks like a security setting in the configuration file: {key}"
        )));
    }

    values.apply_deprecated();
    Ok((values, ignored))
}

fn yaml_error(error: serde_saphyr::Error) -> ConfigFileError {
    match error {
        serde_saphyr::Error::DuplicateMappingKey { key: Some(key), location } => {
            repeated_key(&format!("{key} in line {}", location.line()))
        }
        error => ConfigFileError::Verify(format!("error converting YAML to JSON: yaml: {error}")),
    }
}

fn repeated_key(key: &str) -> ConfigFileError {
    ConfigFileError::Verify(format!(
        "the configuration file repeats the key {key}: merge the two, or remove one"
    ))
}

/// The first two YAML documents of a file that are not empty.
fn read_documents(yaml: &str) -> Result<Vec<Value>, serde_saphyr::Error> {
    let options = serde_saphyr::options! {
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::Error,
        // Go reads octal numbers by the rules of YAML 1.1.
        legacy_octal_numbers: true,
        with_snippet: false,
    };
    let yaml = numbers::respell(yaml);

    serde_saphyr::read_with_options(&mut yaml.as_bytes(), options).take(2).collect()
}

/// The fields with their keys in lower case, because Go ignores the case of field names. They are
/// sorted, so that the first error is the same as etcd's.
fn by_lowercase_key(
    fields: Map<String, Value>,
) -> Result<BTreeMap<String, Value>, ConfigFileError> {
    let mut sorted = BTreeMap::new();
    for (key, value) in fields {
        if sorted.insert(key.to_ascii_lowercase(), value).is_some() {
            return Err(repeated_key(&key));
        }
    }
    Ok(sorted)
}

fn read_fields(
    values: &mut FlagValues,
    fields: Map<String, Value>,
) -> Result<Vec<IgnoredKey>, ConfigFileError> {
    let mut ignored = Vec::new();
    for (key, value) in by_lowercase_key(fields)? {
        if let Some(section) = find_section(&key) {
            ignored.extend(read_section(values, section, value)?);
            continue;
        }

        if let Some(advice) = value.as_str().and_then(|text| removed_mode_advice(&key, text)) {
            return Err(ConfigFileError::Verify(format!("remove the key {key}: {advice}")));
        }

        let owner = if READ_AS_TEXT.contains(&key.as_str()) || key.ends_with("-urls") {
            "configYAML.configJSON"
        } else {
            "configYAML.Config"
        };
        let known = KnownFlag::find(&key, DeprecatedFlag::find_with_successor);
        match known.filter(|_| !matches!(&*key, "config-file" | "version")) {
            Some(flag) => set_flag(values, flag, &format!("{owner}.{key}"), &value)?,
            None => ignored.push(IgnoredKey { section: None, key, value }),
        }
    }
    Ok(ignored)
}

fn read_section(
    values: &mut FlagValues,
    section: &'static str,
    value: Value,
) -> Result<Vec<IgnoredKey>, ConfigFileError> {
    let is_tls_info = section.ends_with("tlsinfo");
    let (owner, package, type_name) = match section {
        _ if is_tls_info => ("Config", "transport", "TLSInfo"),
        "socket-options" => ("Config", "transport", "SocketOpts"),
        _ if section.starts_with("discovery-config") => {
            ("Config", "v3discovery", "DiscoveryConfig")
        }
        _ => ("configJSON", "embed", "securityConfig"),
    };
    let path = format!("{owner}.{section}");

    let fields = match value {
        Value::Null => Map::new(),
        Value::Object(fields) => fields,
        other => {
            let place = format!("struct field configYAML.{path}");
            return Err(type_mismatch(kind_of(&other), &place, &format!("{package}.{type_name}")));
        }
    };

    // Files for etcd 3.3 often have the CA under its old name too.
    let mut fields = by_lowercase_key(fields)?;
    if fields.get("ca-file") == fields.get("trusted-ca-file") {
        fields.remove("ca-file");
    }

    let mut ignored = Vec::new();
    for (key, value) in fields {
        if let Some(flag) = find_key(section, &key) {
            let value = match value {
                // These are single strings, of which an empty one is no item.
                Value::String(text) if is_tls_info && text.is_empty() => Value::Null,
                Value::String(_) if is_tls_info && LISTS.contains(&flag.name) => vec![value].into(),
                value => value,
            };
            set_flag(
                values,
                KnownFlag::Current(flag),
                &format!("{type_name}.{path}.{key}"),
                &value,
            )?;
        } else if let Some(nested) = find_section(&format!("{section}.{key}")) {
            ignored.extend(read_section(values, nested, value)?);
        } else {
            ignored.push(IgnoredKey { section: Some(section), key, value });
        }
    }
    Ok(ignored)
}

fn set_flag(
    values: &mut FlagValues,
    known: KnownFlag,
    path: &str,
    value: &Value,
) -> Result<(), ConfigFileError> {
    let flag = known.flag();
    let wrong =
        |what: String| Err(type_mismatch(&what, &format!("struct field {path}"), go_type(flag)));

    let text = match (value, flag.kind) {
        (Value::Null, _) => return Ok(()),
        // Templates write this for a setting that is not set.
        (Value::String(text), FlagKind::Enum(_) | FlagKind::Urls) if text.is_empty() => {
            return Ok(());
        }
        (Value::Array(parts), _)
            if LISTS.contains(&flag.name) || flag.name == "discovery-endpoints" =>
        {
            let items = parts.iter().map(|part| part.as_str().map(str::to_owned));
            let Some(items) = items.collect::<Option<Vec<_>>>() else {
                return wrong("number".to_owned());
            };
            if let KnownFlag::Current(flag) = known
                && !items.is_empty()
                && is_first_value(values, flag, &items.join(","))?
            {
                values.set_list(flag, items);
            }
            return Ok(());
        }
        (Value::Array(_) | Value::Object(_), _) if flag.name == "max-keys-per-prefix" => {
            super::key_limits::from_list(value).map_err(|error| {
                ConfigFileError::Verify(format!("{} in the configuration file: {error}", flag.name))
            })?
        }
        (other, _) if LISTS.contains(&flag.name) => return wrong(kind_of(other).to_owned()),
        (Value::Bool(is_on), FlagKind::Bool) => is_on.to_string(),
        (Value::Number(number), FlagKind::Uint) if number.is_u64() => number.to_string(),
        (Value::Number(number), FlagKind::Int) if number.is_i64() => number.to_string(),
        (Value::Number(number), FlagKind::Duration) if number.is_i64() => {
            format!("{number}ns")
        }
        (Value::Number(number), FlagKind::Uint | FlagKind::Int | FlagKind::Duration) => {
            match as_integer(number).filter(|whole| *whole >= 0 || flag.kind != FlagKind::Uint) {
                Some(whole) if flag.kind == FlagKind::Duration => format!("{whole}ns"),
                Some(whole) => whole.to_string(),
                None => return wrong(format!("number {number}")),
            }
        }
        // Without quotes, YAML reads a version as a number.
        (Value::Number(number), _) if flag.name == "max-cluster-version" => number.to_string(),
        (Value::Number(number), _) if flag.name == "memory-budget" => {
            as_integer(number).map_or_else(|| number.to_string(), |bytes| bytes.to_string())
        }
        // etcd refuses the next two forms. We accept them, because they can mean only one thing.
        (Value::String(text), FlagKind::Duration) if parse_duration_ns(text).is_some() => {
            text.clone()
        }
        (Value::Number(number), _)
            if flag.name == "auto-compaction-retention" && number.is_u64() =>
        {
            number.to_string()
        }
        (
            Value::String(text),
            FlagKind::Text | FlagKind::Enum(_) | FlagKind::Urls | FlagKind::Origins,
        ) => text.clone(),
        (Value::String(text), _) if BYTE_COUNTS.contains(&flag.name) => {
            return Err(not_a_byte_count(flag, text));
        }
        (other, _) => return wrong(kind_of(other).to_owned()),
    };

    value::check(flag, &text).map_err(|error| invalid_value(flag, &text, &error))?;
    if is_first_value(values, flag, &text)? {
        known.set(values, text);
    }
    Ok(())
}

/// Some settings have a key at the top level and others in sections. Returns whether none of those
/// has had a value so far. An empty value does not lift what another key has set.
///
/// # Errors
/// Two of the keys have different values.
fn is_first_value(values: &FlagValues, flag: &Flag, text: &str) -> Result<bool, ConfigFileError> {
    let name = flag.name;
    if !values.is_set(name) || DeprecatedFlag::find(name).is_some() || values.text(name).is_empty()
    {
        return Ok(true);
    }
    if text.is_empty() || value::is_same(flag, text, values.text(name)) {
        return Ok(false);
    }

    Err(ConfigFileError::Verify(format!(
        "two keys of the configuration file give {name} different values: remove one of them"
    )))
}

/// The value of a number with an exponent or a point, if it is whole. Helm writes large numbers as
/// `8.6e+09`.
fn as_integer(number: &serde_json::Number) -> Option<i64> {
    let float = number.as_f64().filter(|float| float.fract() == 0.0)?;
    // Larger floats cannot represent every whole number, and no setting needs them.
    (float.abs() <= (1_u64 << 53) as f64).then_some(float as i64)
}

/// The error for an invalid value. If etcd has the same check, the message is etcd's.
fn invalid_value(flag: &Flag, text: &str, error: &ValueError) -> ConfigFileError {
    let name = flag.name;
    match error {
        ValueError::Url(_) => {
            ConfigFileError::Line(format!("unexpected error setting up {name}: {error}"))
        }
        ValueError::Gates(_) => ConfigFileError::Verify(error.to_string()),
        _ if name == "initial-cluster-state" => ConfigFileError::Verify(format!(
            "unexpected clusterState {text:?}: {name} must be new, existing, auto or join"
        )),
        _ => ConfigFileError::Verify(format!("invalid value {text:?} for {name}: {error}")),
    }
}

/// The error for a size such as `8GiB`. It is not accepted, because the file would then fail on
/// etcd after a rollback.
fn not_a_byte_count(flag: &Flag, text: &str) -> ConfigFileError {
    let remedy = size::parse(text)
        .map_or_else(String::new, |bytes| format!(": write {}: {}", flag.name, bytes as u64));
    ConfigFileError::Verify(format!(
        "{} in the configuration file is {text:?}, but must be a number of bytes without a unit or \
         quotes{remedy}",
        flag.name
    ))
}

/// Go's error message for a value of the wrong type.
fn type_mismatch(what: &str, place: &str, wanted: &str) -> ConfigFileError {
    ConfigFileError::Verify(format!(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {what} into Go {place} of type {wanted}"
    ))
}

fn kind_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn go_type(flag: &Flag) -> &'static str {
    match (flag.name, flag.kind) {
        (name, _) if LISTS.contains(&name) => "[]string",
        (_, FlagKind::Bool) => "bool",
        (_, FlagKind::Duration) => "time.Duration",
        ("quota-backend-bytes", _) => "int64",
        (_, FlagKind::Int) => "int",
        ("snapshot-count" | "snapshot-catchup-entries", _) => "uint64",
        ("max-concurrent-streams", _) => "uint32",
        (_, FlagKind::Uint) => "uint",
        _ => "string",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verify_error(yaml: &str) -> String {
        match read(yaml) {
            Err(ConfigFileError::Verify(text)) => text,
            other => panic!("{yaml}: {other:?}"),
        }
    }

    #[test]
    fn yaml_is_read_as_go_reads_it() {
        let values =
            read("Data-Dir: d\nPRE-VOTE: off\nquota-backend-bytes: 8.589934592e+09\n").unwrap();
        assert_eq!((values.text("data-dir"), values.bool("pre-vote")), ("d", false));
        assert_eq!(values.int("quota-backend-bytes"), 8_589_934_592);
        let quota = |text: &str| {
            read(&format!("quota-backend-bytes: {text}\n")).unwrap().int("quota-backend-bytes")
        };
        assert_eq!(quota("0x10000000"), 268_435_456);
        assert_eq!(quota("1_000_000_000"), 1_000_000_000);
        assert_eq!(quota("0777777777"), 134_217_727);
        assert!(
            verify_error("quota-backend-bytes: 1.5\n").contains("number 1.5 into Go struct field")
        );
        assert!(verify_error("pre-vote: \"off\"\n").contains("cannot unmarshal string"));
        assert!(verify_error("name: yes\n").contains("cannot unmarshal bool"));
    }

    #[test]
    fn file_is_read_as_it_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("nornd.yml").display().to_string();
        let load_bytes = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            load(&path, &FlagValues::for_file())
        };

        let text = "\u{feff}data-dir: d\r\nname: a\r\n\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            assert_eq!(load_bytes(bytes).unwrap().text("name"), "a");
        }

        let Err(ConfigFileError::Verify(message)) = load_bytes(b"name: a\n# caf\xe9\n") else {
            panic!("Latin-1 is accepted");
        };
        assert!(message.contains("nornd.yml: line 2 is not valid UTF-8"), "{message}");
    }

    #[test]
    fn parses_a_file_like_etcds_sample() {
        let yaml = "
# A comment.
name: 'default'
data-dir:
snapshot-count: 10000
heartbeat-interval: 250
listen-client-urls: http://localhost:2379,http://127.0.0.1:2379
cors:
discovery-fallback: 'exit'
discovery-proxy:
proxy: 'off'
proxy-failure-wait: 5000
strict-reconfig-check: false
enable-pprof: true
watch-progress-notify-interval: 5000000000
client-transport-security:
  cert-file:
  client-cert-auth: false
  trusted-ca-file:
socket-options: {reuse-port: true}
cipher-suites: [
  A,
  B
]
log-level: debug
logger: zap
log-outputs: [stderr]
auto-compaction-retention: \"1\"
quota-backend-bytes: 0
";
        let values = read(yaml).unwrap();
        assert_eq!((values.text("name"), values.text("log-outputs")), ("default", "stderr"));
        assert_eq!(values.uint("heartbeat-interval"), 250);
        assert_eq!(values.duration_ms("watch-progress-notify-interval"), 5000);
        assert_eq!(values.urls("listen-client-urls").len(), 2);
        assert!(!values.bool("strict-reconfig-check") && values.bool("socket-reuse-port"));
        assert_eq!(values.text("cipher-suites"), "A,B");
        assert!(!values.is_set("data-dir") && values.is_set("auto-compaction-retention"));
        assert!(read("").is_ok() && read("# nothing\n").is_ok());
    }

    #[test]
    fn unambiguous_forms_are_accepted() {
        let values = read("warning-apply-duration: 200ms\nauto-compaction-retention: 8\n").unwrap();
        assert_eq!(values.duration_ms("warning-apply-duration"), 200);
        assert_eq!(values.text("auto-compaction-retention"), "8");
        assert!(
            verify_error("warning-apply-duration: \"200\"\n").contains("of type time.Duration")
        );
    }

    #[test]
    fn key_limits_may_be_a_list() {
        let values = read("max-keys-per-prefix:\n  - /a/=1\n  - /b/*/=2\n").unwrap();

        assert_eq!(values.text("max-keys-per-prefix"), "/a/=1,/b/*/=2");

        let values = read("max-keys-per-prefix:\n  - /b/*/: 2\n  - /a/: '1'\n").unwrap();
        assert_eq!(values.text("max-keys-per-prefix"), "/b/*/=2,/a/=1");

        for unordered in ["{/a/: 1, /b/: 2}", "[{/a/: 1, /b/: 2}]", "[7]"] {
            let error = verify_error(&format!("max-keys-per-prefix: {unordered}"));
            assert!(error.contains("one limit in each item"), "{error}");
        }
    }

    #[test]
    fn out_of_range_number_is_read_as_string() {
        let yaml = "# \u{e9}\nname: 1e999 # a\ninitial-cluster-token: 12e4567\n";
        let values = read(yaml).unwrap();
        assert_eq!(
            (values.text("name"), values.text("initial-cluster-token")),
            ("1e999", "12e4567")
        );
        assert!(verify_error("name: 1e99\n").contains("cannot unmarshal number"));
        assert!(verify_error("name: .inf\n").contains("yaml"));
        assert!(read(&"- 1e999\n".repeat(1000)).is_err());
    }

    #[test]
    fn second_document_is_refused_unless_it_is_empty() {
        assert_eq!(read("---\nname: a\n---\n# end\n").unwrap().text("name"), "a");
        assert!(verify_error("name: a\n---\nclient-cert-auth: true\n").contains("several YAML"));
    }

    #[test]
    fn type_errors_have_gos_messages() {
        let at = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal ";
        for (yaml, text) in [
            (
                "watch-progress-notify-interval: 5 apples",
                "string into Go struct field configYAML.Config.watch-progress-notify-interval of type time.Duration",
            ),
            (
                "name: 123\nheartbeat-interval: 1.5",
                "number 1.5 into Go struct field configYAML.Config.heartbeat-interval of type uint",
            ),
            (
                "max-txn-ops: -3",
                "number -3 into Go struct field configYAML.Config.max-txn-ops of type uint",
            ),
            ("name: 123", "number into Go struct field configYAML.Config.name of type string"),
            (
                "pre-vote: 'true'",
                "string into Go struct field configYAML.Config.pre-vote of type bool",
            ),
            (
                "log-outputs: stderr",
                "string into Go struct field configYAML.Config.log-outputs of type []string",
            ),
            (
                "client-transport-security: 5",
                "number into Go struct field configYAML.configJSON.client-transport-security of type embed.securityConfig",
            ),
            ("- a", "array into Go value of type embed.configYAML"),
        ] {
            assert_eq!(verify_error(yaml), format!("{at}{text}"), "{yaml}");
        }
        assert!(verify_error("a: [").starts_with("error converting YAML to JSON: yaml: "));
        assert_eq!(
            verify_error("initial-cluster-state: foo"),
            "unexpected clusterState \"foo\": initial-cluster-state must be new, existing, auto \
             or join"
        );
        assert_eq!(verify_error("feature-gates: Foo=true"), "unrecognized feature gate: Foo");
        let line = "unexpected error setting up listen-client-urls: URL scheme must be http, https, unix, or unixs: localhost:1";
        assert_eq!(
            read("listen-client-urls: localhost:1").err(),
            Some(ConfigFileError::Line(line.into()))
        );
    }

    #[test]
    fn hostile_files_end_in_an_error() {
        let bomb = "a: &a [x,x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b,*b]\nd: &d [*c,*c,*c,*c,*c,*c,*c,*c,*c]\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d,*d]\nf: &f [*e,*e,*e,*e,*e,*e,*e,*e,*e]\ng: [*f,*f,*f,*f,*f,*f,*f,*f,*f]\n";
        assert!(read(bomb).is_err());
        assert!(read(&"[".repeat(100_000)).is_err());
    }
}
