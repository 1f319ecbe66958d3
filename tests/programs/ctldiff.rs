//! norn-check ctldiff: compares etcdctl's output verbatim between a real etcd and nornd.
//!
//! ```text
//! norn-check ctldiff --etcd PATH/etcd --norn PATH/nornd --utl PATH/etcdutl \
//!     --ctl 3.7=PATH/etcdctl --ctl 3.5=PATH2/etcdctl
//! ```
//!
//! A scenario is a set of scripts ([`script`]) run on one or three fresh members. For each etcdctl,
//! it runs on etcd and then on nornd, on the same ports ([`environment`]). Clock-derived IDs,
//! times, terms and sizes are normalized ([`mod@normal`]). The rest of standard output and standard
//! error, and the exit code, must match. With etcd on both sides there is no difference.

mod background;
mod environment;
mod normal;
mod script;
mod side;

use std::path::PathBuf;
use std::process::ExitCode;

use norn_tests::diff::{self, Counts, Servers};
use norn_tests::program;

use crate::ctldiff::environment::Environment;
use crate::ctldiff::normal::{expect_documented_differences, normalize_output};
use crate::ctldiff::script::ScriptLine;
use crate::ctldiff::side::{ScriptRunner, Tools};

/// Parts of the output that may differ between two runs of a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AllowedVariation {
    Nothing,
    /// Members are added. Their IDs are derived from the clock, so their order differs.
    Members,
    /// The number of writes that fit into the quota differs, and so do revisions.
    Revisions,
}

struct Scenario {
    name: &'static str,
    nodes: usize,
    flags: &'static [&'static str],
    vary: AllowedVariation,
    scripts: &'static [Scripts],
}

/// Scripts by the names of their files.
type Scripts = &'static [(&'static str, &'static str)];

macro_rules! scripts {
    ($($name:literal),*) => { &[$(($name, include_str!(concat!("ctldiff/", $name)))),*] };
}

const COMMON: Scripts = scripts![
    "maintenance.txt",
    "keys.txt",
    "txn.txt",
    "watch.txt",
    "lease.txt",
    // `auth.txt` lists all leases. So it runs before `concurrency.txt`, whose sessions leave leases
    // that live for a minute.
    "auth.txt",
    "concurrency.txt",
    "refusals.txt"
];

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "one node",
        nodes: 1,
        flags: &[],
        vary: AllowedVariation::Nothing,
        scripts: &[COMMON],
    },
    Scenario {
        name: "three nodes",
        nodes: 3,
        flags: &[],
        vary: AllowedVariation::Nothing,
        scripts: &[COMMON, scripts!["cluster.txt"]],
    },
    Scenario {
        name: "members",
        nodes: 1,
        flags: &[],
        vary: AllowedVariation::Members,
        scripts: &[scripts!["members.txt"]],
    },
    Scenario {
        name: "data",
        nodes: 1,
        flags: &[],
        vary: AllowedVariation::Nothing,
        scripts: &[scripts!["data.txt"]],
    },
    Scenario {
        name: "quota",
        nodes: 1,
        flags: &["--quota-backend-bytes=8388608"],
        vary: AllowedVariation::Revisions,
        scripts: &[scripts!["quota.txt"]],
    },
];

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    servers: Servers,
    /// A client to compare, with a name for it. Repeatable
    #[arg(long, required = true, value_name = "NAME=PATH", value_parser = parse_client)]
    ctl: Vec<(String, PathBuf)>,
    /// etcdutl. Without it, its lines in the scripts are skipped
    #[arg(long)]
    utl: Option<PathBuf>,
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Runs only the scenario of this name
    #[arg(long)]
    only: Option<String>,
    /// Prints the outputs that agree, too
    #[arg(long)]
    show: bool,
}

impl Options {
    fn tools(&self) -> Vec<Tools> {
        let with_client = |(label, ctl): &(String, PathBuf)| Tools {
            label: label.clone(),
            ctl: ctl.clone(),
            utl: self.utl.clone().filter(|path| path.exists()),
            norn_utl: self.servers.norn.with_file_name("nornutl"),
        };
        self.ctl.iter().map(with_client).collect()
    }
}

fn parse_client(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (label, path) = text.split_once('=').ok_or("expected NAME=PATH")?;
    Ok((label.to_owned(), path.into()))
}

/// Makes SIGINT effective in child processes. A process started in the background by a shell script
/// ignores it, and its children inherit that, whereas a handler is not inherited.
fn install_sigint_handler() {
    let is_on = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(true));
    let interrupt = signal_hook::consts::SIGINT;
    if let Err(error) = signal_hook::flag::register_conditional_shutdown(interrupt, 130, is_on) {
        eprintln!("SIGINT: {error}");
    }
}

pub(crate) fn main(options: &Options) -> ExitCode {
    install_sigint_handler();

    let all_tools = options.tools();
    let cases = SCENARIOS
        .iter()
        .filter(|scenario| options.only.as_ref().is_none_or(|only| only == scenario.name))
        .flat_map(|scenario| all_tools.iter().map(move |tools| (tools, scenario)));
    let Counts { compared, differing } =
        diff::compare_all(cases, options.jobs, |(tools, scenario)| {
            compare(options, tools, scenario)
        });

    println!("norn-check ctldiff: {compared} outputs compared, {differing} differ");
    program::exit_code(differing == 0 && compared > 0)
}

/// Runs a scenario on both servers. Each output counts as one result.
fn compare(options: &Options, tools: &Tools, scenario: &Scenario) -> Counts {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let _entered = runtime.enter();

    let lines: Vec<ScriptLine> = scenario
        .scripts
        .iter()
        .copied()
        .flatten()
        .flat_map(|(file, text)| script::parse(file, text))
        .collect();

    let environment = Environment::new();
    let run = |binary: &PathBuf| {
        ScriptRunner::start(&environment, tools, &runtime, binary, scenario.nodes, scenario.flags)
            .run(&lines)
    };
    let etcd = run(&options.servers.etcd);
    let norn = run(&options.servers.norn);

    let title = format!("etcdctl {}, {}", tools.label, scenario.name);
    let mut report = String::new();
    let mut compared = 0;
    let mut differing = 0;

    for (position, line) in lines.iter().enumerate() {
        let Some(theirs) = etcd.outputs.get(&position) else { continue };
        let Some(ours) = norn.outputs.get(&position) else { continue };
        let mut theirs = normalize_output(theirs, &etcd, scenario);
        expect_documented_differences(&line.step, &mut theirs);
        let ours = normalize_output(ours, &norn, scenario);
        compared += 1;

        if options.show {
            report += &format!(
                "$ {}\n[{}, {:.1?}, {:.1?}]\n{}{}",
                line.text, theirs.code, theirs.took, ours.took, theirs.stdout, theirs.stderr
            );
        }

        let mut parts = vec![
            ("exit", &theirs.code, &ours.code),
            ("stdout", &theirs.stdout, &ours.stdout),
            ("stderr", &theirs.stderr, &ours.stderr),
        ];
        parts.retain(|(_, theirs, ours)| theirs != ours);
        differing += usize::from(!parts.is_empty());
        for (part, theirs, ours) in parts {
            let head = format!("{title}: {}: {}: {part}", line.number, line.text);
            report += &format!("{head}\n  etcd: {theirs:?}\n  norn: {ours:?}\n");
        }
    }

    for (name, run) in [("etcd", &etcd), ("norn", &norn)] {
        if let Some(failure) = &run.failure {
            differing += 1;
            report += &format!("{title}: {name} gave up at {failure}\n");
        }
    }

    println!("{report}{title}: {compared} outputs, {differing} differ");
    Counts { compared, differing }
}
