//! The interactive part of `recover`. It shows the surviving data, what may be lost and the plan.
//! Nothing changes until the user confirms.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use norn_advice::AUTOMATIC_REJOIN;
use norn_command::exit::{CommandResult, bad_args, failed};
use norn_command::flags::CommandLine;
use norn_command::prompt::confirm;
use norn_command::table::render;
use norn_command::temporary::{self, Temporary};
use norn_go as go;
use norn_node::Member;

use super::candidate::{Candidate, DataLoss};
use super::error::RecoveryError;
use super::input::{self, RecoveryInput};
use super::replacement::replace_member;
use crate::bbolt::Database;
use crate::cli::arguments::{command_error, lock_timeout};
use crate::data_dir::bootstrap;
use crate::files::FileError;
use crate::files::ownership::{self, Owner};
use crate::files::replace;
use crate::layered_disk::DataDirPaths;
use crate::snapshot::restore::{BUMP_AFTER_LOSS, RestoreOptions};

/// # Errors
/// The reason why the cluster cannot be recovered. In this case nothing has changed.
pub fn run(line: &CommandLine) -> CommandResult {
    if line.args.is_empty() {
        return bad_args("recover needs what is left: data directories and snapshots");
    }

    let mut all: Vec<RecoveryInput> = Vec::new();
    for path in &line.args {
        match RecoveryInput::open(Path::new(path), lock_timeout(line)) {
            Ok(input) => all.push(input),
            Err(reason) => println!("not usable: {reason}"),
        }
    }

    let chosen = input::choose(&mut all, lock_timeout(line));
    if !all.is_empty() {
        print!("{}", candidates_table(&all));
    }
    for input in all.iter().filter(|input| input.lacks_wal()) {
        println!(
            "{0} has no WAL, so its last writes may be missing. If the member used --wal-dir, \
             link that directory first: ln -s WAL_DIR {0}/member/wal",
            input.candidate.path.display()
        );
    }

    let (best, loss, source) = chosen.map_err(command_error)?;
    let is_ahead = |input: &&RecoveryInput| input.candidate.revision > all[best].candidate.revision;
    for input in all.iter().filter(is_ahead).filter(|_| loss != DataLoss::Nothing) {
        let Some(salvaged) = &input.salvaged else { continue };
        println!(
            "\n{} has later revisions, but is damaged. To use it instead, pass it alone.\n{}",
            input.candidate.path.display(),
            salvaged.report
        );
    }

    let plan = RecoveryPlan::new(line, &all[best], &loss)?;
    print!("{}", plan.describe(&loss));
    if !line.bool("yes") && !confirm("Type yes to do this: ").map_err(command_error)? {
        return failed("nothing was changed");
    }

    let kept = plan.execute(&source.path).map_err(command_error)?;
    if let Some(kept) = kept {
        println!("The old state is in {}.", kept.display());
    }
    print!("{}", plan.next_steps());
    Ok(())
}

fn candidates_table(all: &[RecoveryInput]) -> String {
    let rows: Vec<Vec<String>> = all
        .iter()
        .map(|input| {
            let candidate = &input.candidate;
            let names: Vec<&str> = candidate.members.iter().map(|member| &*member.name).collect();
            vec![
                candidate.path.display().to_string(),
                input.owner(),
                candidate.term.to_string(),
                candidate.index.to_string(),
                candidate.revision.to_string(),
                names.join(" "),
            ]
        })
        .collect();
    render(&["SOURCE", "ORIGIN", "TERM", "LAST ENTRY", "REVISION", "MEMBERS"], &rows)
}

/// The recovery plan that the user has to confirm.
struct RecoveryPlan<'a> {
    best: &'a Candidate,
    /// The report of the salvage, if `best` is damaged.
    salvage_report: Option<String>,
    name: String,
    urls: Vec<String>,
    token: String,
    bump_revision: u64,
    /// The target directory. If `None`, the new member replaces the old one.
    to: Option<DataDirPaths>,
}

impl RecoveryPlan<'_> {
    fn new<'a>(
        line: &CommandLine,
        input: &'a RecoveryInput,
        loss: &DataLoss,
    ) -> CommandResult<RecoveryPlan<'a>> {
        let best = &input.candidate;
        let given = |flag: &str| Some(line.text(flag).to_owned()).filter(|text| !text.is_empty());
        let own = input.own_member();
        let name = given("name")
            .or_else(|| own.map(|own| own.name.clone()).filter(|name| !name.is_empty()))
            .unwrap_or_else(|| "default".to_owned());
        let urls = match given("initial-advertise-peer-urls") {
            Some(urls) => urls.split(',').map(|url| url.trim().to_owned()).collect(),
            None => own.map_or_else(
                || vec!["http://localhost:2380".to_owned()],
                |own| own.peer_urls.clone(),
            ),
        };
        for url in &urls {
            go::urls::validate(url).map_err(command_error)?;
        }

        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let bump_revision = match line.int("bump-revision") {
            -1 if *loss == DataLoss::Nothing => 0,
            -1 => BUMP_AFTER_LOSS,
            bump => {
                u64::try_from(bump).or_else(|_| bad_args("--bump-revision must not be below -1"))?
            }
        };

        let wal_dir = given("wal-dir").map(PathBuf::from);
        let to = given("data-dir")
            .map(|dir| DataDirPaths { data_dir: dir.into(), wal_dir: wal_dir.clone() });
        match &to {
            Some(place) => bootstrap::check_no_member(place).map_err(command_error)?,
            None if best.member.is_none() && input.salvaged.is_some() => {
                return bad_args(format!(
                    "{} has no usable WAL: --data-dir must name a directory for the new member",
                    best.path.display()
                ));
            }
            None if best.member.is_none() => {
                return bad_args(
                    "a snapshot is the most recent copy: --data-dir must name a directory for the new member",
                );
            }
            None if wal_dir.is_some() || best.path.join("member/wal").is_symlink() => {
                return bad_args(
                    "the log is in a directory of its own: name a new --data-dir and --wal-dir",
                );
            }
            None => {
                replace::unused_backup_path(&best.path.join("member"), "recovery")
                    .map_err(command_error)?;
            }
        }

        Ok(RecoveryPlan {
            best,
            salvage_report: input.salvaged.as_ref().map(|salvaged| salvaged.report.to_string()),
            name,
            urls,
            // A new token gives the cluster new IDs, so returning members of the old cluster are
            // not mistaken for new ones.
            token: given("initial-cluster-token")
                .unwrap_or_else(|| format!("recovered-{}", now.as_secs())),
            bump_revision,
            to,
        })
    }

    fn describe(&self, loss: &DataLoss) -> String {
        let path = self.best.path.display();
        let mut text = format!("\n{path} is the most recent copy. ");
        if let Some(report) = &self.salvage_report {
            text += &format!("It is damaged, and is salvaged.\n{report}");
        }
        text += &match loss {
            // The report says what is lost.
            DataLoss::SinceSnapshot if self.salvage_report.is_some() => String::new(),
            DataLoss::Nothing => {
                "No acknowledged write is lost, if what is named here is as its member left it.\n"
                    .to_owned()
            }
            DataLoss::Possible(gone) => format!(
                "Writes may be lost: {} formed a quorum without these copies. \
                 Also pass their data directories, if they still exist.\n",
                gone.join(" and ")
            ),
            DataLoss::SinceSnapshot => {
                format!("Everything after revision {} is lost.\n", self.best.revision)
            }
        };

        if self.best.lineage().is_some_and(|lineage| lineage.source.is_some()) {
            text += "This cluster was itself restored or recovered. Members from before that may hold \
                     writes that it never had.\n";
        }

        text += &format!(
            "\nThe new cluster has one member, {} ({}), and {} keys up to revision {}.\n",
            self.name,
            self.urls.join(","),
            if self.salvage_report.is_some() { "the salvaged" } else { "all" },
            self.best.revision
        );
        if self.bump_revision > 0 {
            text += &format!(
                "Revisions go up by {}, so that no client takes a new revision for a lost one.\n",
                self.bump_revision
            );
        }
        match &self.to {
            Some(place) => text += &format!("It is written into {}.\n", place.data_dir.display()),
            None => {
                text += &format!("It replaces the old one in {path}, which is kept beside it.\n");
            }
        }
        text
    }

    /// Executes the plan. Returns where the old member was moved, if it was.
    fn execute(&self, database: &Path) -> Result<Option<PathBuf>, RecoveryError> {
        let database = Database::from_file(database)?;
        let cluster = BTreeMap::from([(self.name.clone(), self.urls.clone())]);
        let options = RestoreOptions {
            name: &self.name,
            cluster: &cluster,
            token: &self.token,
            bump_revision: self.bump_revision,
            mark_compacted: self.bump_revision > 0,
        };

        if let Some(place) = &self.to {
            options.restore_copy(&database, self.best.source(), place)?;
            ownership::log_ownership(place);
            return Ok(None);
        }

        let data_dir = &self.best.path;
        let building = Temporary::dir_beside(&data_dir.join("member"));
        let building = building.map_err(FileError::at(data_dir))?;
        options.restore_copy(&database, self.best.source(), &DataDirPaths::new(building.path()))?;
        if let Some(owner) = Owner::for_files_at(&data_dir.join("member")) {
            owner.chown_recursive(building.path())?;
        }

        let kept = temporary::uninterrupted(|| replace_member(data_dir, building.path()))?;
        ownership::log_ownership(&DataDirPaths::new(data_dir));
        Ok(Some(kept))
    }

    fn next_steps(&self) -> String {
        let dir = self.to.as_ref().map_or(&self.best.path, |place| &place.data_dir);
        let wal_dir = self.to.as_ref().and_then(|place| place.wal_dir.as_ref());
        let wal_flag =
            wal_dir.map_or_else(String::new, |dir| format!(" --wal-dir={}", dir.display()));
        let mut text =
            format!("Start {} with --data-dir={}{wal_flag}.\n", self.name, dir.display());

        let mut others: Vec<&Member> =
            self.best.members.iter().filter(|member| !self.is_recovered_member(member)).collect();
        others.sort_by(|a, b| a.name.cmp(&b.name));
        if !others.is_empty() {
            text += &format!(
                "Then start the other members. Move the files of each aside first, and keep them \
                 until you have checked the data.\n{AUTOMATIC_REJOIN}\nOtherwise add them, one after \
                 the other, and start each with these flags before you add the next:\n"
            );
        }

        let mut cluster = initial_cluster_entries(&self.name, &self.urls);
        for member in others {
            // A member that has never run has not published its name.
            let id = format!("{:x}", member.id);
            let name = if member.name.is_empty() { &id } else { &member.name };
            let urls = member.peer_urls.join(",");
            cluster.extend(initial_cluster_entries(name, &member.peer_urls));
            text += &format!(
                "\n  nornctl member add {name} --peer-urls={urls}\n  nornd --name={name} --initial-advertise-peer-urls={urls} \
                 --initial-cluster-state=existing \\\n    --initial-cluster={} ...\n",
                cluster.join(",")
            );
        }
        text
    }

    /// Whether this member of the old cluster is the one that the new cluster starts with.
    fn is_recovered_member(&self, member: &Member) -> bool {
        match self.best.member {
            Some(own) => member.id == own.id,
            None => member.name == self.name || member.peer_urls == self.urls,
        }
    }
}

/// The entries of a member for `--initial-cluster`.
fn initial_cluster_entries(name: &str, urls: &[String]) -> Vec<String> {
    urls.iter().map(|url| format!("{name}={url}")).collect()
}
