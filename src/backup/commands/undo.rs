//! `undo`: shows a plan that puts keys back, asks, and applies it.

use bytes::Bytes;
use norn_archive::{ExpiredLeases, History, UndoPlan};
use norn_command::exit::{self, CommandResult};
use norn_command::stdin::confirm;
use norn_go as go;

use super::print;
use crate::arguments::{Arguments, failure};
use crate::store::Access;

/// Keys of each list that are shown before the prompt. `--dry-run` shows all.
const SHOWN_MAX: usize = 50;
/// The keys of Kubernetes Services. Their node ports are allocated in one key for all namespaces,
/// which cannot be put back without freeing the ports of newer Services.
const SERVICES: &[u8] = b"/registry/services/specs/";

pub(crate) async fn run(args: &Arguments) -> CommandResult {
    let selection = args.selection("to")?;
    let resume = args.positive("resume")?;
    let Some(keys) = args.selected_keys()? else {
        return exit::bad_args("--prefix is required, or else --exact-key or --namespace");
    };
    let expired_leases = if args.line.bool("detach-expired-leases") {
        ExpiredLeases::Detach
    } else {
        ExpiredLeases::Skip
    };

    let (archive, host) = args.archive(Access::Read)?;
    let cluster = args.cluster().await?;
    let history = History::load_keys(&archive, selection).await.map_err(failure)?;
    print::require_right_clock(&history)?;
    let wanted = history.keys_in(&keys.filter).map_err(failure)?;
    let plan = UndoPlan::for_keys(&cluster, &keys.filter, wanted, resume, expired_leases).await;
    let plan = plan.map_err(failure)?;
    let is_same = history.has_led_to(&archive, &cluster, plan.cluster_id, &keys.filter).await;
    let is_same = is_same.map_err(failure)?;
    host.end_progress();

    let is_dry_run = args.line.bool("dry-run");
    println!("Putting {} back to {}", keys.description, print::chosen(&history, selection.target));
    if !is_same {
        let backup = history.cluster_id();
        let cluster = plan.cluster_id;
        let mismatch = if backup == cluster {
            "this cluster has the backup's ID, but does not show its history".to_owned()
        } else {
            format!("the backup is of cluster {backup:x}, and this is cluster {cluster:x}")
        };
        if !is_dry_run && !args.line.bool("other-cluster") {
            return exit::failed(format!(
                "{mismatch}: check --endpoints, or pass --other-cluster if it is the right one"
            ));
        }
        println!("Warning: {mismatch}.");
    }

    show(&plan, expired_leases, if is_dry_run { usize::MAX } else { SHOWN_MAX });
    if plan.steps.is_empty() || is_dry_run {
        println!("Nothing was changed.");
        return Ok(());
    }

    let resume = format!(
        "--timeline {} --to {} --resume {}",
        history.timeline(),
        history.point().revision,
        plan.revision
    );
    println!("If this is interrupted, repeat the command with: {resume}");
    if !args.line.bool("yes") && !confirm("Apply this plan? [y/N] ").map_err(failure)? {
        return exit::failed("not confirmed, and nothing was changed: --yes skips the question");
    }

    let outcome = plan.apply(&cluster, &*host).await;
    let outcome = outcome.map_err(|error| failure(format!("{error}\nContinue with: {resume}")))?;
    host.end_progress();

    show_keys("Left alone, because they changed after the plan:", &outcome.changed, usize::MAX);
    show_keys("Left alone, because their lease expired meanwhile:", &outcome.expired, usize::MAX);
    let heading =
        "Left alone, because their transaction exceeds the cluster's --max-request-bytes:";
    show_keys(heading, &outcome.too_large, usize::MAX);
    println!("Keys put back: {} of {}.", outcome.done, plan.steps.len());
    if outcome.done == plan.steps.len() {
        Ok(())
    } else {
        exit::failed("some keys were left alone")
    }
}

fn show(plan: &UndoPlan, expired_leases: ExpiredLeases, shown_max: usize) {
    println!(
        "Plan, against the cluster's revision {}: {}",
        plan.revision,
        print::counts(&plan.steps)
    );
    show_lines(plan.steps.iter().map(|step| print::difference(step, false)), shown_max);
    if plan.steps.iter().any(|step| step.after.as_ref().is_some_and(|kv| kv.lease != 0)) {
        println!("A key with a lease is attached to it again, and expires with it.");
    }
    if plan.steps.iter().any(|step| step.after.is_some() && step.key.starts_with(SERVICES)) {
        println!(
            "Warning: this puts back Kubernetes Services, but not the allocation of their node ports \
             and cluster IPs. Restart one kube-apiserver before another Service is created, and \
             check that no two share a node port or an IP."
        );
    }

    let heading = match expired_leases {
        ExpiredLeases::Detach => "Their lease has expired. They get none, and never expire:",
        _ => "Not put back, because their lease has expired (see --detach-expired-leases):",
    };
    show_keys(heading, &plan.expired, shown_max);
}

fn show_keys(heading: &str, keys: &[Bytes], shown_max: usize) {
    if !keys.is_empty() {
        println!("{heading}");
        show_lines(keys.iter().map(|key| go::quote(key)), shown_max);
    }
}

fn show_lines(lines: impl ExactSizeIterator<Item = String>, shown_max: usize) {
    let hidden = lines.len().saturating_sub(shown_max);
    for line in lines.take(shown_max) {
        println!("  {line}");
    }
    if hidden > 0 {
        println!("  and {hidden} more, which --dry-run shows");
    }
}
