//! `norn-sim coverage`: what a range of seeds sends, receives, overlaps and reaches, and what it
//! never does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{LazyLock, Mutex};
use std::time::Instant;

use norn_harness::case_result::CaseResult;
use norn_harness::report::RunStatus;

use norn_node::Error;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, ReflectMessage as _, Value,
};

use super::args::Args;
use super::conditions::SeedYield;
use super::launch::Launcher;
use super::runner::run_core;
use super::{conditions, parallel};
use crate::checkers::responses::allowances::Allowance;
use crate::event_log::api_coverage::{self, Coverage};
use crate::run_plan::case::{Case, Tier};
use crate::run_plan::overlap::{self, Activity, Interruption};

/// Begins the lines of a run's output that have one fact each.
const PREFIX: &str = "covered ";
/// Share of the possible overlaps that must occur, in per cent.
const OVERLAPS_MIN: usize = 95;

/// Errors that no client of the cluster tier gets, with the reason.
const NEVER_RETURNED: [(&str, &str); 6] = [
    ("BadPasswordHash", "as in etcd, such a request fails with NoPasswordUser"),
    ("InvalidClientApiVersion", "only a client whose metadata is not UTF-8 gets it"),
    ("MemberExists", "the ID of a new member comes from its URLs and the time"),
    ("NoInflightDowngrade", "a server reports every cancellation as a success"),
    ("NotCapable", "every simulated cluster has a known version"),
    ("ProposalDropped", "a member queues a proposal until its raft has a leader and room for it"),
];
/// Errors that only the core tier must return.
const OF_NODES: [(&str, &str); 2] = [
    ("ClusterVersionUnavailable", "a server seldom serves before its cluster has a version"),
    ("NotPrimaryLessor", "a server forwards the call to the leader instead"),
];
/// Errors and fields that only a server handles, which the core tier lacks.
const OF_SERVERS: [&str; 4] = [
    "NoLeader",
    "Stopped",
    "AuthUserAddRequest.password",
    "AuthUserChangePasswordRequest.password",
];

/// Allowances that only the cluster tier needs.
const ALLOWANCES_OF_SERVERS: [Allowance; 6] = [
    Allowance::AuthChangedDuringRead,
    Allowance::LaterMembers,
    Allowance::LibraryLogin,
    Allowance::SkewedToken,
    Allowance::UnforwardedCertificate,
    Allowance::UnknownLearner,
];
/// Allowances that a seed has needed, but that a thousand seeds of a tier may not need.
const RARE_ALLOWANCES: [Allowance; 15] = [
    Allowance::AbandonedRead,
    Allowance::AuthChangedDuringRead,
    Allowance::CatchingUp,
    Allowance::CompactedStream,
    Allowance::ConcurrentChange,
    Allowance::FullQueue,
    Allowance::InstalledSnapshot,
    Allowance::LaterMembers,
    Allowance::LibraryLogin,
    Allowance::MembershipChange,
    // Only the comparison of the model with etcd needs this one.
    Allowance::MinimumTtl,
    Allowance::ProxyRestart,
    Allowance::StaleConnection,
    Allowance::TokenWithLogin,
    Allowance::UnforwardedCertificate,
];

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(norn_proto::DESCRIPTORS).expect("etcd's descriptors"));

/// Runs a case, and adds what it covers to its output.
pub(crate) fn with_facts(run: impl FnOnce() -> CaseResult) -> CaseResult {
    let mut ran = None;
    let mut reached = BTreeSet::new();
    let Coverage { api, overlaps, allowances } = api_coverage::collect_all(|| {
        reached = norn_knobs::conditions::collect(|| ran = Some(run()));
    });

    let mut fields = BTreeMap::new();
    for (name, body) in api.requests {
        let name = format!("{name}Request");
        let message =
            POOL.all_messages().find(|message| message.name().eq_ignore_ascii_case(&name));
        let message = DynamicMessage::decode(message.expect("a message of etcd's"), body);
        add_values(&message.expect("the simulator has encoded it"), &mut fields);
    }
    let fields = fields.iter().flat_map(|(field, values)| {
        values.iter().map(move |value| format!("field {field} {value}"))
    });
    let facts = fields
        .chain(api.errors.iter().map(|error| format!("error {error}")))
        .chain(overlaps.iter().map(|overlap| format!("overlap {overlap:?}")))
        .chain(reached.iter().map(|name| format!("condition {name}")))
        .chain(allowances.iter().map(|(name, uses)| format!("allowance {name} {uses}")));
    let mut ran = ran.expect("it has run");
    ran.text.extend(facts.map(|fact| format!("{PREFIX}{fact}\n")));
    ran
}

/// Adds up to two values for each field of a message, and of those in it. The message itself counts
/// as a field that has both.
fn add_values(message: &DynamicMessage, fields: &mut BTreeMap<String, BTreeSet<u32>>) {
    fields.entry(message.descriptor().name().to_owned()).or_default().extend([0, 1]);
    for field in message.descriptor().fields() {
        let value = message.get_field(&field);
        let values = fields
            .entry(format!("{}.{}", field.parent_message().name(), field.name()))
            .or_default();
        if values.len() < 2 {
            values.insert(crc32c::crc32c(format!("{value:?}").as_bytes()));
        }
        let inside = value.as_list().unwrap_or(std::slice::from_ref(&*value)).iter();
        for inner in inside.filter_map(Value::as_message).filter(|_| message.has_field(&field)) {
            add_values(inner, fields);
        }
    }
}

fn add_names(message: &MessageDescriptor, names: &mut BTreeSet<String>) {
    if names.insert(message.name().to_owned()) {
        for field in message.fields() {
            names.insert(format!("{}.{}", message.name(), field.name()));
            if let Kind::Message(inner) = field.kind() {
                add_names(&inner, names);
            }
        }
    }
}

/// Every request message, and each of its fields. The watchers send the other requests of a stream.
fn all_fields() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let services = POOL.services().filter(|service| service.package_name() == "etcdserverpb");
    for input in services
        .flat_map(|service| service.methods().map(|method| method.input()).collect::<Vec<_>>())
    {
        let create = input.get_field_by_name("create_request").map(|field| field.kind());
        add_names(create.as_ref().and_then(Kind::as_message).unwrap_or(&input), &mut names);
    }
    names
}

/// Runs the cases, and prints the report. A gap without a reason is the simulator's own failure.
pub(crate) fn report(args: &Args) -> Result<RunStatus, String> {
    let is_cluster = args.cases.iter().any(|case| case.tier == Tier::Cluster);
    let launcher = is_cluster.then(|| Launcher::build(false)).transpose()?;
    let run = |case: &Case| match &launcher {
        Some(launcher) => launcher.run_with(case, &["--coverage".as_ref()]),
        None => Ok(with_facts(|| run_core(case, false).0)),
    };

    let started = Instant::now();
    let has_time = |_: &_| args.time.is_none_or(|time| started.elapsed() < time);

    let seeds = Mutex::new((BTreeMap::<String, usize>::new(), Vec::new(), RunStatus::Pass));
    parallel::for_each(args.jobs, args.cases.iter().take_while(has_time), |case| {
        let ran = run(case)?;
        let (counts, yields, exit) = &mut *seeds.lock().expect("no job panics");
        yields.push(yield_of(case, &ran));

        for line in ran.text.lines() {
            match line.strip_prefix(PREFIX) {
                Some(fact) => *counts.entry(fact.to_owned()).or_default() += 1,
                None if ran.exit != RunStatus::Pass => println!("{line}"),
                None => {}
            }
        }
        *exit = ran.exit.max(*exit);
        Ok(true)
    })?;
    let (counts, yields, exit) = seeds.into_inner().expect("no job panics");
    println!("{} seeds in {:.0} s", yields.len(), started.elapsed().as_secs_f64());

    conditions::print(&yields);
    conditions::print_yields(&yields);

    let has_all_overlaps = print_matrix(&counts);
    let needs_all_allowances = print_allowances(&counts, is_cluster);
    let has_no_gaps = print_gaps(&counts, is_cluster);

    let is_complete = has_all_overlaps && needs_all_allowances && has_no_gaps;
    if !is_complete {
        println!(
            "FAILED: {OVERLAPS_MIN}% of the overlaps and all allowances are needed, and no gap without a reason. Run more seeds"
        );
    }
    Ok(if is_complete || exit != RunStatus::Pass { exit } else { RunStatus::Harness })
}

fn yield_of(case: &Case, ran: &CaseResult) -> SeedYield {
    let facts = ran.text.lines().filter_map(|line| line.strip_prefix(PREFIX));
    let conditions = facts.filter_map(|fact| fact.strip_prefix("condition "));

    SeedYield {
        focus: case.options().focus(),
        cpu_us: ran.stats.cpu_us,
        conditions: conditions.map(str::to_owned).collect(),
    }
}

fn print_matrix(seeds: &BTreeMap<String, usize>) -> bool {
    let count =
        |pair: overlap::Overlap| seeds.get(&format!("overlap {pair:?}")).copied().unwrap_or(0);
    let row = |name: String, cell: &dyn Fn(Interruption) -> String| {
        let cells = Interruption::ALL.iter().map(|interruption| {
            format!(" {:>1$}", cell(*interruption), format!("{interruption:?}").len())
        });
        println!("{name:<19}{}", cells.into_iter().collect::<String>());
    };
    row("seeds with".to_owned(), &|interruption| format!("{interruption:?}"));
    for activity in Activity::ALL {
        row(format!("{activity:?}"), &|interruption| {
            let pair = overlap::all().find(|pair| *pair == (*activity, interruption));
            pair.map_or("-".to_owned(), |pair| count(pair).to_string())
        });
    }
    let reached = overlap::all().filter(|pair| count(*pair) > 0).count();
    let all = overlap::all().count();
    println!("overlaps: {reached} of {all}");
    reached * 100 >= all * OVERLAPS_MIN
}

/// Prints how often each allowance was used. Returns whether all were that this tier can use, apart
/// from the rare ones.
fn print_allowances(seeds: &BTreeMap<String, usize>, is_cluster: bool) -> bool {
    let mut unused = Vec::new();

    println!("{:<23}{:>9}{:>7}  reason", "allowance", "uses", "seeds");
    for allowance in Allowance::ALL {
        // Each fact has a number of uses, and counts the seeds that had exactly so many.
        let prefix = format!("allowance {} ", allowance.name());
        let mut use_count = 0;
        let mut seed_count = 0;
        for (fact, count) in seeds {
            if let Some(Ok(uses)) = fact.strip_prefix(&prefix).map(str::parse::<usize>) {
                use_count += uses * count;
                seed_count += count;
            }
        }

        println!("{:<23}{use_count:>9}{seed_count:>7}  {}", allowance.name(), allowance.reason());
        let is_of_other_tier = !is_cluster && ALLOWANCES_OF_SERVERS.contains(allowance);
        if use_count == 0 && !is_of_other_tier && !RARE_ALLOWANCES.contains(allowance) {
            unused.push(allowance.name());
        }
    }

    if !unused.is_empty() {
        println!("allowances that no seed has needed: {}", unused.join(", "));
    }
    unused.is_empty()
}

fn print_gaps(seeds: &BTreeMap<String, usize>, is_cluster: bool) -> bool {
    let count = |prefix: String| {
        seeds.range(prefix.clone()..).take_while(|(fact, _)| fact.starts_with(&prefix)).count()
    };
    let mut constant: Vec<_> =
        all_fields().into_iter().filter(|field| count(format!("field {field} ")) < 2).collect();
    let errors = Error::FIXED.iter().map(|error| format!("{error:?}"));
    let mut unseen: Vec<_> =
        errors.filter(|error| !seeds.contains_key(&format!("error {error}"))).collect();
    for names in [&mut constant, &mut unseen] {
        names.retain(|name| is_cluster || !OF_SERVERS.contains(&name.as_str()));
    }
    for (name, reason) in
        NEVER_RETURNED.into_iter().chain(OF_NODES.into_iter().filter(|_| is_cluster))
    {
        unseen
            .extract_if(.., |error| error == name)
            .for_each(|_| println!("excused: {name}: {reason}"));
    }
    let list =
        |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    println!("request fields that never varied: {}", list(&constant));
    println!("errors that never reached a client: {}", list(&unseen));
    constant.is_empty() && unseen.is_empty()
}
