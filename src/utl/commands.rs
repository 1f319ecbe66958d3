//! The commands: each reads its flags, and prints its result.

use std::path::{Path, PathBuf};

use norn_command::exit::{CommandResult, bad_args, failed};
use norn_command::flags::{CliSpec, CommandLine};
use norn_command::{API_VERSION, VERSION};
use norn_go as go;

use crate::bbolt::Database;
use crate::cli::arguments::{command_error, lock_timeout, one_argument, required};
use crate::cli::output::{self, OutputFormat};
use crate::data_dir::bootstrap::{self, BootstrapError};
use crate::data_dir::defrag::{self, DefragError};
use crate::data_dir::migrate::{self, Migration};
use crate::data_dir::offline_member::{ETCD_DATABASE, EntryScope};
use crate::data_dir::source::SourceDatabase;
use crate::data_dir::{export, placeholder, restore_marker};
use crate::files::{FileError, ownership};
use crate::log;
use crate::salvage::{AuthLossPolicy, SalvageError, SalvagedData};
use crate::snapshot::restore::{self, RestoreOptions};
use crate::snapshot::{hash_kv, restored_id, status};
use norn_files::DataDirPaths;
use norn_files::lock::DirectoryLock;

pub struct Context {
    pub grammar: CliSpec,
    pub line: CommandLine,
}

/// # Errors
/// Message and exit code for the user.
pub fn run(context: &Context) -> CommandResult {
    let format = OutputFormat::parse(context.line.text("write-out"))?;
    if matches!(context.line.path[..], ["defrag" | "export" | "migrate" | "version"]) {
        context.line.limit_arguments(0)?;
    }

    match context.line.path.as_slice() {
        ["snapshot", "status"] => snapshot_status(&context.line, format),
        ["snapshot", "restore"] => snapshot_restore(&context.line),
        ["hashkv"] => hashkv(&context.line, format),
        ["defrag"] => defragment(&context.line),
        ["migrate"] => migrate(&context.line),
        ["export"] => export(&context.line),
        ["recover"] => crate::recovery::run(&context.line),
        ["salvage"] => crate::salvage::run(&context.line),
        ["version"] => {
            let program = &context.grammar.program;
            println!("{program} version: {VERSION}\nAPI version: {API_VERSION}");
            Ok(())
        }
        other => failed(format!("{} has no command {}", context.grammar.program, other.join(" "))),
    }
}

fn open_source(line: &CommandLine, path: &Path) -> CommandResult<SourceDatabase> {
    SourceDatabase::from_path(path, EntryScope::Committed, lock_timeout(line))
        .map_err(command_error)
}

/// The data directory that a flag names.
fn data_dir(path: &str) -> CommandResult<DataDirPaths> {
    Ok(DataDirPaths::new(&placeholder::resolve(Path::new(path)).map_err(command_error)?))
}

/// Opens the data for a restore. With `--skip-hash-check` the operator accepts unverified data, so
/// a damaged data directory is salvaged.
fn open_to_restore(line: &CommandLine, path: &Path) -> CommandResult<SourceDatabase> {
    let paths = DataDirPaths::new(&placeholder::resolve(path).map_err(command_error)?);
    if !line.bool("skip-hash-check") || !paths.data_dir.is_dir() {
        return open_source(line, path);
    }

    let _lock = DirectoryLock::for_tool(&paths, lock_timeout(line)).map_err(command_error)?;
    let reason = match SourceDatabase::from_locked_dir(&paths, EntryScope::Committed) {
        Ok(source) => return Ok(source),
        Err(reason) => reason,
    };

    let salvaged = match SalvagedData::read(&paths, AuthLossPolicy::Refuse) {
        Err(SalvageError::NothingReadable { .. }) => return Err(command_error(reason)),
        other => other.map_err(command_error)?,
    };
    print!("{} is damaged, and is salvaged.\n{}", paths.data_dir.display(), salvaged.report);
    salvaged.to_source().map_err(command_error)
}

/// Checks that a path exists. The message matches etcdutl's.
fn check_exists(path: &Path) -> Result<(), FileError> {
    std::fs::metadata(path).map(drop).map_err(|source| FileError::Access {
        action: "stat",
        path: path.to_owned(),
        source,
    })
}

fn defragment(line: &CommandLine) -> CommandResult {
    let [dir] = required(line, ["data-dir"])?;
    let paths = data_dir(dir)?;
    log::line("info", "defragmenting", &[("dir", dir)]);

    // In an etcd data directory, only the database can be shrunk.
    let database = paths.data_dir.join(ETCD_DATABASE);
    let exists = if paths.data_dir.exists() { Ok(()) } else { check_exists(&database) };
    let exists = exists.map_err(DefragError::File);
    exists.and_then(|()| defrag::defragment(paths, lock_timeout(line))).map_err(|reason| {
        command_error(format!("Failed to defragment etcd data[{dir}] ({reason})"))
    })?;
    log::line("info", "finished defragmenting directory", &[("dir", dir)]);
    Ok(())
}

fn migrate(line: &CommandLine) -> CommandResult {
    let [dir, target] = required(line, ["data-dir", "target-version"])?;
    let target = migrate::parse_version(target).or_else(bad_args)?;
    if target < migrate::OLDEST {
        let version = |(major, minor): migrate::Version| format!("{major}.{minor}");
        return bad_args(format!(
            "target version {:?} not supported. Minimal {:?}",
            version(target),
            version(migrate::OLDEST)
        ));
    }

    let place = data_dir(dir)?;
    Migration { place, target, force: line.bool("force"), lock_timeout: lock_timeout(line) }
        .execute()
        .map_err(command_error)
}

fn export(line: &CommandLine) -> CommandResult {
    let [from, to] = required(line, ["data-dir", "to"])?;
    let to = DataDirPaths {
        data_dir: to.into(),
        wal_dir: Some(line.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from),
    };

    let target = match line.text("target-version") {
        "" => None,
        text => Some(migrate::parse_version(text).or_else(bad_args)?),
    };
    if target.is_some_and(|target| !(migrate::OLDEST..=migrate::NEWEST).contains(&target)) {
        return bad_args("--target-version must be 3.5, 3.6 or 3.7");
    }

    let wal_dir =
        Some(line.text("source-wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let from = DataDirPaths { wal_dir, ..data_dir(from)? };
    let member = from.data_dir.join("member");
    if from.wal_dir.is_none() && member.is_dir() && !member.join("wal").exists() {
        return failed(format!(
            "{} has no member/wal. If the member runs with --wal-dir, pass that directory as --source-wal-dir; if its WAL is lost, use `nornutl salvage`",
            from.data_dir.display()
        ));
    }

    let guard = from.data_dir.join(norn_node::ETCD_GUARD_FILE);
    let exported = export::export(from, &to, lock_timeout(line), target);
    let exported = exported.map_err(command_error)?;
    ownership::log_ownership(&to);
    println!(
        "{} is member {:x} at revision {}, for etcd {} or newer",
        to.data_dir.display(),
        exported.id,
        exported.revision,
        exported.version.as_deref().unwrap_or("3.5")
    );

    if guard.exists() {
        let text = "if the export replaces the old directory `member`, then remove this file, which keeps etcd out";
        log::line("info", text, &[("path", &guard.display().to_string())]);
    }
    Ok(())
}

fn snapshot_status(line: &CommandLine, format: OutputFormat) -> CommandResult {
    let path = one_argument(line, "snapshot status")?;
    check_exists(&placeholder::resolve(path).map_err(command_error)?).map_err(command_error)?;
    let source = open_source(line, path)?;
    let database = Database::open_verified(&source.path).map_err(command_error)?;
    print!("{}", output::format_status(format, &status::status(&database).map_err(command_error)?));
    Ok(())
}

fn hashkv(line: &CommandLine, format: OutputFormat) -> CommandResult {
    let [path] = &line.args[..] else {
        return failed(format!("accepts 1 arg(s), received {}", line.args.len()));
    };
    let revision = line.uint("rev")?.cast_signed();
    let source = open_source(line, Path::new(path))?;
    let database = Database::from_file(&source.path).map_err(command_error)?;
    // Only a warning: `etcdutl hashkv` writes to the file, so comparing the two tools would fail.
    if let Err(reason) = database.check_integrity(&source.path) {
        log::line("warn", &reason.to_string(), &[]);
    }

    let hash = hash_kv::hash_kv(&database, revision).map_err(command_error)?;
    print!("{}", output::format_hash_kv(format, &hash));
    Ok(())
}

fn snapshot_restore(line: &CommandLine) -> CommandResult {
    let name = line.text("name");
    let data_dir = match line.text("data-dir") {
        "" => PathBuf::from(format!("{name}.etcd")),
        dir => PathBuf::from(dir),
    };
    restore_marker::write(&data_dir).map_err(command_error)?;

    let from = one_argument(line, "snapshot restore")?;
    let bump_revision = line.uint("bump-revision")?;
    // etcdutl has this flag. Its value is validated, and has no effect.
    line.uint("initial-memory-map-size")?;
    let mark_compacted = line.bool("mark-compacted");
    if (bump_revision > 0) != mark_compacted {
        return bad_args("--mark-compacted required if --revision-bump > 0");
    }

    let cluster = go::urls::parse_cluster(line.text("initial-cluster")).map_err(command_error)?;
    let wal_dir = Some(line.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let paths = DataDirPaths { data_dir, wal_dir };
    let urls = line.list("initial-advertise-peer-urls");
    let urls: Vec<String> = urls.iter().map(|url| go::urls::normalize(url)).collect();
    check_own_urls(name, &urls, cluster.get(name))?;
    bootstrap::check_empty(&paths).map_err(command_error)?;

    let source = open_to_restore(line, from)?;
    let skips_hash_check = source.is_fresh || line.bool("skip-hash-check");
    let database = restore::open_snapshot(&source.path, skips_hash_check).map_err(command_error)?;

    let shown = |path: &Path| path.display().to_string();
    let wal_dir = paths.wal_dir.clone().unwrap_or_else(|| paths.data_dir.join("member/wal"));
    let fields = [
        ("path", shown(from)),
        ("wal-dir", shown(&wal_dir)),
        ("data-dir", shown(&paths.data_dir)),
        ("snap-dir", shown(&paths.data_dir.join("member/snap"))),
    ];
    let fields: Vec<(&str, &str)> = fields.iter().map(|(name, value)| (*name, &**value)).collect();
    log::line("info", "restoring snapshot", &fields);

    let options = RestoreOptions {
        name,
        cluster: &cluster,
        token: line.text("initial-cluster-token"),
        bump_revision,
        mark_compacted,
    };
    let restored = options.restore(&database, &paths).map_err(command_error)?;

    for member in &restored.members {
        let id = format!("{:x}", member.id);
        let cluster = format!("{:x}", restored.cluster_id);
        let urls = member.peer_urls.join(",");
        let fields = [
            ("cluster-id", &*cluster),
            ("local-member-id", "0"),
            ("added-peer-id", &id),
            ("added-peer-peer-urls", &urls),
        ];
        log::line("info", "added member", &fields);
    }
    if restored.cluster_id != restored_id::etcd_cluster_id(&restored.members) {
        let text = "the cluster ID is derived from the snapshot, so that members with old data are refused; restore all \
                    members with nornutl, from the same file and with the same options";
        log::line("info", text, &[("cluster-id", &format!("{:x}", restored.cluster_id))]);
    }

    ownership::log_ownership(&paths);
    log::line("info", "restored snapshot", &fields);
    Ok(())
}

/// Checks that the member's URLs are the same in `--initial-cluster` and in
/// `--initial-advertise-peer-urls`.
fn check_own_urls(name: &str, urls: &[String], listed: Option<&Vec<String>>) -> CommandResult {
    let Some(listed) = listed else {
        return failed(BootstrapError::UnknownName { name: name.to_owned() });
    };
    for url in urls {
        go::urls::validate(url).map_err(command_error)?;
    }

    let mut urls = urls.to_vec();
    urls.sort();
    if urls == *listed {
        return Ok(());
    }
    failed(format!(
        "--initial-cluster has {name}={} but --initial-advertise-peer-urls is {}",
        listed.join(","),
        urls.join(",")
    ))
}
