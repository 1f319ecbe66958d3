//! `diagnose`: checks a cluster of Norn or etcd members, and names a remedy for each problem.
//!
//! `collect` does all network I/O, and returns an `observed::Cluster`. The `checks` are pure
//! functions from that to a `report::Report`, which `text`, `json` and `html` render.

mod backup;
mod checks;
mod collect;
#[cfg(test)]
mod fixtures;
mod histories;
mod html;
mod http_probe;
mod json;
mod observed;
mod prefixes;
mod problems;
mod report;
mod text;

use std::io::Write as _;
use std::path::Path;

use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};

use self::observed::Cluster;
use self::report::{Report, Severity};
use crate::context::Context;
use crate::print::Format;

/// The exit statuses for findings follow etcdctl's, so that a script can tell a cluster with a
/// problem from a command that has failed.
const EXIT_WARNING: i32 = 6;
const EXIT_CRITICAL: i32 = 7;

pub(super) async fn diagnose(context: &Context) -> CommandResult {
    if !context.line.args.is_empty() {
        return bad_args("diagnose takes no arguments: name the members with --endpoints");
    }
    if !matches!(context.printer.format, Format::Simple | Format::Json) {
        return bad_args("diagnose supports --write-out=simple and json");
    }
    let page = context.line.text("html");
    if context.line.is_set("html") && page.is_empty() {
        return bad_args("--html needs the name of a file");
    }
    if context.config.command_timeout.is_zero() {
        return bad_args("--command-timeout must be positive, because a member may never respond");
    }

    let backup = match context.line.text("backup") {
        "" if context.line.is_set("backup") => return bad_args("--backup needs a location"),
        "" => None,
        target => Some(backup::list(target, context.line.text("encryption-key-file")).await),
    };

    let cluster = collect::cluster(&context.config, backup).await?;
    let report = checks::run(&cluster);

    // The page comes first, because a closed pipe ends the process.
    let written = match page {
        "" => Ok(()),
        _ => norn_files::entries::create_file(Path::new(page))
            .and_then(|mut file| file.write_all(html::render(&cluster, &report).as_bytes())),
    };
    match context.printer.format {
        Format::Json => println!("{}", json::render(&cluster, &report)),
        _ => print!("{}", text::render(&report)),
    }
    if let Err(error) = written {
        return failed(format!("cannot write {page}: {error}; pass a writable file in --html"));
    }
    exit_status(&cluster, &report)
}

fn exit_status(cluster: &Cluster, report: &Report) -> CommandResult {
    let unexamined = |message| Err(CommandError::new(exit::BAD_CONNECTION, message));
    if !cluster.members.iter().any(|member| member.responds()) {
        return unexamined("no endpoint responds".to_owned());
    }
    match (report.severity(), &cluster.listing) {
        (Some(Severity::Critical), _) => Err(CommandError::new(EXIT_CRITICAL, "")),
        (Some(Severity::Warning), _) => Err(CommandError::new(EXIT_WARNING, "")),
        // Members that were not found may be down.
        (None, Err(reason)) => unexamined(format!(
            "cannot list the members ({reason}): pass a voter in --endpoints, and valid credentials"
        )),
        (None, Ok(_)) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::fixtures::{Change, healthy, set, stop};
    use super::observed::Unavailable;
    use super::*;

    #[test]
    fn exit_status_tells_the_worst_finding() {
        let cases: [(Change, i32); 5] = [
            (|_| {}, 0),
            (|c| set(&mut c.members[0], "etcd_server_leader_changes_seen_total 99"), EXIT_WARNING),
            (|c| stop(c, 2), EXIT_CRITICAL),
            (|c| (0..3).for_each(|at| stop(c, at)), exit::BAD_CONNECTION),
            (|c| c.listing = Err(Unavailable::new("permission denied")), exit::BAD_CONNECTION),
        ];
        for (change, wanted) in cases {
            let mut cluster = healthy();
            change(&mut cluster);
            let status = exit_status(&cluster, &checks::run(&cluster));
            assert_eq!(status.map_or_else(|error| error.code, |()| 0), wanted);
        }
    }
}
