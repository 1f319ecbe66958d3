//! What `recover` shows before it asks for confirmation: the copy, what the recovery gives up, and
//! the next step.

use std::cmp::Ordering;
use std::fmt::Write as _;
use std::time::Duration;

use norn_command::table::render;
use norn_go as go;
use norn_membership::{EpochKind, Lineage, Position, first_revision, shell_path};
use norn_node::LINEAGE_FILE;

use super::candidate::{self, Candidate, DataLoss};
use super::contents::{Precision, Surplus};
use super::copies::Copies;
use super::input::RecoveryInput;
use super::location::Location;
use super::plan::{RecoveryPlan, Revisions};
use super::users_choice::GivenUp;

/// Clocks that are synchronized at all differ by less than this.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);
/// If all copies seem older than this, the clock may be ahead. Most recoveries follow the loss
/// within hours.
const AGE_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Appends a line to a text.
macro_rules! add_line {
    ($text:expr, $($format:tt)*) => {
        writeln!($text, $($format)*).expect("a string accepts any text")
    };
}

/// Lists the copies that the arguments name.
pub(super) fn table(inputs: &[RecoveryInput]) -> String {
    let row = |input: &RecoveryInput| {
        let candidate = &input.candidate;
        let names: Vec<&str> = candidate.members.iter().map(|member| &*member.name).collect();

        // A backup has only the entry of its last snapshot.
        let of_log = |number: u64| input.backup().map_or(number.to_string(), |_| "-".to_owned());
        vec![
            candidate.path.display().to_string(),
            input.owner(),
            of_log(candidate.term),
            of_log(candidate.index),
            candidate.revision.to_string(),
            names.join(" "),
        ]
    };
    let rows: Vec<Vec<String>> = inputs.iter().map(row).collect();
    let mut text =
        render(&["SOURCE", "ORIGIN", "TERM", "LAST ENTRY", "REVISION", "MEMBERS"], &rows);

    for location in
        inputs.iter().filter(|input| input.lacks_wal()).filter_map(RecoveryInput::location)
    {
        add_line!(
            text,
            "Warning: {} has no WAL, so its last writes may be missing. If the member used \
             --wal-dir, stop here, and link that directory: ln -sT WAL_DIR {}",
            location.path().display(),
            shell_path(&location.member_dir().join("wal"))
        );
    }

    for location in inputs.iter().filter_map(RecoveryInput::location) {
        let file = location.member_dir().join(LINEAGE_FILE);
        if std::fs::read(&file).is_ok_and(|json| Lineage::from_json(&json).is_err()) {
            add_line!(text, "Warning: {} is damaged, so its epochs are unknown.", file.display());
        }
    }
    text
}

pub(super) fn plan(plan: &RecoveryPlan, copies: &Copies) -> String {
    let mut text = "\n1. The copy\n".to_owned();
    describe_choice(&mut text, plan, copies);

    text += "\n2. What this recovery gives up\n";
    describe_loss(&mut text, plan, copies);

    text += "\n3. The next step\n";
    describe_new_cluster(&mut text, plan, copies);
    text
}

/// Where each of two copies comes from, and what only it has.
pub(super) fn differences(one: &RecoveryInput, other: &RecoveryInput) -> String {
    let mut text = String::new();

    for (own, other) in [(one, other), (other, one)] {
        let urls = own.candidate.members.iter().flat_map(|member| &member.peer_urls);
        let hosts: Vec<&str> = urls.map(|url| go::urls::address(url)).collect();
        let time = own.modified.map_or("an unknown time".to_owned(), go::timestamp);
        add_line!(text, "\n{}\n  ran at {}, until {time}", own.label(), hosts.join(", "));

        let surplus = own.contents.surplus_over(&other.contents);
        if surplus.writes > 0 {
            add_line!(text, "  alone has {}", describe_writes(surplus, own, other));
        }
        if surplus.in_gaps > 0 {
            let writes = count(surplus.in_gaps);
            add_line!(text, "  has up to {writes} that damage has removed from the other");
        }
    }
    text
}

/// Names the chosen copy, and what the other ones lack.
fn describe_choice(text: &mut String, plan: &RecoveryPlan, copies: &Copies) {
    let chosen = &copies.chosen;

    match copies.others().any(|other| has_surplus(other, chosen)) {
        true => add_line!(text, "The copy that is used is {}.", chosen.label()),
        false => add_line!(text, "{} is the most recent copy.", chosen.candidate.path.display()),
    }

    for other in &copies.named {
        let path = other.label();
        let lacking = chosen.contents.surplus_over(&other.contents);

        if lacking.writes > 0 {
            let writes = count_writes(lacking);
            add_line!(text, "{path} lacks {writes} after revision {}.", lacking.after);
        }
        if lacking.in_gaps > 0 {
            add_line!(text, "Damage has removed up to {} from {path}.", count(lacking.in_gaps));
        }
        if lacking.is_empty() && !has_surplus(other, chosen) {
            add_line!(text, "{path} has the same keys.");
        }
    }

    let timelines = copies.found.iter().filter(|found| found.backup().is_some());
    let others = copies.named.iter().chain(timelines);
    let mut doubts = others.filter_map(|other| Some((other, doubt_beside(chosen, other)?)));

    if let Some((other, doubt)) = doubts.next().filter(|_| plan.start.kind != EpochKind::Rewind) {
        let (label, flags) = (other.label(), other.selecting_flags());
        add_line!(text, "Warning: its cluster {doubt} {label}. To keep that, pass {flags}.");
    }

    if let Some(label) = &plan.users.taken_from {
        add_line!(
            text,
            "{label} has newer users and roles, so the new cluster gets those: {}. --old-users gives \
             these changes up.",
            plan.users.changes.join(", ")
        );
    }
}

/// Why the cluster of `chosen` may not be the one that the operator means.
fn doubt_beside(chosen: &RecoveryInput, other: &RecoveryInput) -> Option<&'static str> {
    let (own, theirs) = (chosen.contents.epoch.last_served(), other.contents.epoch.last_served());
    let fork = own.fork(theirs)?;

    let is_ancestor = fork.own.departure().is_none();
    let has_lost_url = own
        .members
        .iter()
        .any(|member| theirs.members.iter().any(|successor| successor.is_at(&member.peer_urls)));

    match fork.order()? {
        Ordering::Less if is_ancestor && has_lost_url && theirs.is_replacement() => {
            Some("was replaced by that of")
        }
        Ordering::Greater if !own.is_replacement() => Some("may be for staging, unlike that of"),
        _ => None,
    }
}

fn has_surplus(other: &RecoveryInput, chosen: &RecoveryInput) -> bool {
    !other.contents.surplus_over(&chosen.contents).is_empty()
}

/// Names the writes that the new cluster lacks, whether or not a copy has them.
fn describe_loss(text: &mut String, plan: &RecoveryPlan, copies: &Copies) {
    let chosen = &copies.chosen;
    describe_unseen_loss(text, copies);

    // Several copies often have the same writes, which are stated with the one that has most.
    let named = copies.named.iter().map(|other| (other, true));
    let found = copies.found.iter().filter(|other| has_surplus(other, chosen));
    let mut others: Vec<_> =
        named.chain(found.map(|other| (other, other.backup().is_some()))).collect();
    others.sort_by_cached_key(|(other, _)| -other.contents.surplus_over(&chosen.contents).writes);

    for (at, (other, is_named)) in others.iter().enumerate() {
        let is_stated = others[..at].iter().any(|(stated, _)| !has_surplus(other, stated));
        if is_stated && has_surplus(other, chosen) {
            continue;
        }

        let first = if *is_named { "" } else { "add it to the arguments, and " };
        compare(text, chosen, other, &format!("{first}pass {}", other.selecting_flags()));
    }

    for GivenUp { label, changes } in &plan.users.given_up {
        add_line!(
            text,
            "GIVEN UP: the users and roles of {label}, where {}. Repeat any revocation before \
             clients connect.",
            changes.join(", ")
        );
    }

    if let Some(backup) = chosen.backup() {
        backup.notes.iter().for_each(|note| add_line!(text, "{note}"));
    }
    let has_copy =
        |cluster| copies.others().any(|other| other.contents.epoch.cluster == Some(cluster));
    if let Some(successor) = &chosen.candidate.lineage.successor
        && !has_copy(successor.cluster)
    {
        add_line!(
            text,
            "Cluster {:x} has taken the place of this copy's. Its writes are given up, and its \
             members will stop. To see those writes, add a copy of its data to the arguments.",
            successor.cluster
        );
    }
    for store in copies.all().filter_map(RecoveryInput::location).flat_map(Location::kept_stores) {
        add_line!(
            text,
            "Not compared: {}, a store that the other members' data has replaced. If their disks \
             were rolled back, copy it to member/rev in a new directory, and add that to the \
             arguments.",
            store.display()
        );
    }
    for argument in &copies.unusable {
        add_line!(text, "Warning: {argument} is not usable, and may hold later writes.");
    }
    if !copies.all().any(|input| input.backup().is_some()) {
        add_line!(
            text,
            "No continuous backup was compared, and one may have later writes. If you have one, add \
             its directory or s3:// URL to the arguments."
        );
    }
}

/// Names the writes that may exist although no copy has them.
fn describe_unseen_loss(text: &mut String, copies: &Copies) {
    let chosen = &copies.chosen;
    if let Some(salvaged) = chosen.salvaged() {
        let report = salvaged.report.to_string();
        return add_line!(text, "The copy is damaged, and is salvaged.\n{}", report.trim_end());
    }

    let condition = "if what is named here is as its member left it";
    match unseen_loss(copies) {
        DataLoss::Nothing if copies.others().any(|other| has_surplus(other, chosen)) => {}
        DataLoss::Nothing if chosen.contents.epoch.start.is_some() => {
            add_line!(text, "No write of its own cluster is lost, {condition}.");
        }
        DataLoss::Nothing => add_line!(text, "No acknowledged write is lost, {condition}."),
        DataLoss::Possible(gone) => add_line!(
            text,
            "Writes may be lost: {} formed a quorum without these copies. Also pass their data \
             directories, if they still exist.",
            gone.join(" and ")
        ),
        DataLoss::SinceSnapshot => {
            let revision = chosen.contents.epoch.last_served().revision;
            add_line!(text, "Everything after revision {revision} is lost.");
        }
    }
}

/// Whether the cluster of the chosen copy may have acknowledged writes that no copy has.
fn unseen_loss(copies: &Copies) -> DataLoss {
    let chosen = &copies.chosen;
    let cluster_of = |input: &RecoveryInput| {
        let is_restored =
            input.contents.epoch.position.is_some_and(Position::is_before_first_leader);
        let is_intact = input.salvaged().is_none() && !is_restored;
        input.candidate.member.filter(|_| is_intact).map(|own| own.cluster_id)
    };
    if cluster_of(chosen).is_none() {
        return DataLoss::SinceSnapshot;
    }

    // A directory that was moved aside is not as its member left it, if that has run on.
    let named = [chosen].into_iter().chain(&copies.named);
    let members = named.filter(|input| cluster_of(input) == cluster_of(chosen));
    let members: Vec<&Candidate> = members.map(|input| &input.candidate).collect();

    candidate::loss_without_others(&chosen.candidate, &members)
}

/// Counts the writes that only `own` has, and names some of their keys.
fn describe_writes(surplus: Surplus, own: &RecoveryInput, other: &RecoveryInput) -> String {
    let after = surplus.after;
    let keys = own.contents.history.keys_missing_in(&other.contents.history, after);
    let keys: Vec<String> = keys.iter().map(|key| go::quote(key)).collect();

    let mut text = format!("{} after revision {after} in {}", count_writes(surplus), own.label());
    if !keys.is_empty() {
        text += &format!(", such as to {}", keys.join(", "));
    }
    text
}

/// Says what `other` has that the chosen copy lacks.
fn compare(text: &mut String, chosen: &RecoveryInput, other: &RecoveryInput, how_to_choose: &str) {
    let path = other.label();
    let surplus = other.contents.surplus_over(&chosen.contents);

    if surplus.writes > 0 {
        let writes = describe_writes(surplus, other, chosen);
        add_line!(text, "GIVEN UP: {writes}. To keep that copy instead, {how_to_choose}.");

        if let Some(salvaged) = other.salvaged() {
            add_line!(text, "{path} has later revisions, but is damaged.\n{}", salvaged.report);
        }
    }

    if surplus.in_gaps > 0 {
        add_line!(
            text,
            "GIVEN UP: up to {} in {path} that damage has removed from this copy. To keep that copy \
             instead, {how_to_choose}.",
            count(surplus.in_gaps)
        );
    }

    let unexplained = other.contents.history.count_unexplained_keys(&chosen.contents.history);
    let is_same_epoch = other.contents.is_same_epoch(&chosen.contents);
    if unexplained > 0 && surplus.is_empty() && is_same_epoch {
        add_line!(
            text,
            "Warning: a compaction hides whether keys of {path} were deleted later, or were lost in \
             a rollback of the other members. Their number is {unexplained}."
        );
    } else if surplus.is_empty() && may_hide_later_writes(chosen, other) {
        add_line!(
            text,
            "Warning: {path} has fewer revisions but was written to later, and a compaction hides \
             whether its last writes are kept. If members were rolled back, they are lost. To keep \
             that copy instead, {how_to_choose}."
        );
    }

    if surplus.replaced > 0 {
        add_line!(
            text,
            "{path} ends with {} that a later leader has replaced. No client has seen them, unless \
             members were rolled back.",
            count(surplus.replaced)
        );
    }
}

/// Whether only the times of the copies suggest a rollback. Clocks may be wrong, and a member that
/// lags behind writes to its files too, so this is no proof.
fn may_hide_later_writes(chosen: &RecoveryInput, other: &RecoveryInput) -> bool {
    let (own, theirs) = (&chosen.contents, &other.contents);
    let is_hidden = theirs.epoch.revision < own.history.compacted();
    let times = chosen.modified.zip(other.modified);

    is_hidden && own.is_same_epoch(theirs) && times.is_some_and(|(own, theirs)| own < theirs)
}

fn count_writes(surplus: Surplus) -> String {
    let bound = match surplus.precision {
        Precision::Exact => "",
        Precision::UpperBound => "up to ",
        Precision::LowerBound => "at least ",
    };
    format!("{bound}{}", count(surplus.writes))
}

fn count(writes: i64) -> String {
    if writes == 1 { "1 write".to_owned() } else { format!("{writes} writes") }
}

fn describe_new_cluster(text: &mut String, plan: &RecoveryPlan, copies: &Copies) {
    let identity = &plan.identity;
    let size = match identity.cluster.len() {
        1 => "one member,".to_owned(),
        members => format!("{members} members, of which this is"),
    };
    add_line!(
        text,
        "The new cluster has {size} {} ({}), and {} keys up to revision {}.",
        identity.name,
        identity.urls.join(","),
        if copies.chosen.salvaged().is_some() { "the salvaged" } else { "all" },
        plan.start.source.revision
    );

    let newest = copies.all().filter_map(|input| input.modified).max();
    describe_revisions(text, &plan.revisions, newest);

    let takes_a_url = identity.cluster.values().any(|urls| plan.start.source.had_member_at(urls));
    if plan.is_copy {
        let kind = if plan.sockets.is_some() { "rehearsal" } else { "separate cluster" };
        add_line!(text, "It is a {kind}, and never stops another cluster.");
    } else if takes_a_url {
        add_line!(
            text,
            "Old members stop once they reach it, if its copy knows their cluster. Fence those that \
             cannot, and those that run etcd."
        );
    } else {
        add_line!(
            text,
            "It has no peer URL of the old members that its copy knows, so they may NOT stop for it. \
             Fence them. If it is to run beside them as a separate cluster, such as for staging, \
             pass --separate instead."
        );
    }

    let is_stranger = |other: &&RecoveryInput| {
        let epoch = &other.contents.epoch;
        epoch.member.is_some() && epoch.fork(&plan.start.source).is_none()
    };
    for stranger in copies.named.iter().filter(is_stranger).filter(|_| !plan.is_copy) {
        add_line!(
            text,
            "Warning: no record connects the cluster of {} with this copy, so its members will NOT \
             stop. Move their data aside before you start them again.",
            stranger.label()
        );
    }

    if !plan.is_copy {
        add_line!(
            text,
            "A lock that was released after the copy returns. Restart the holders of locks."
        );
    }

    let data_dir = plan.target.data_dir.display();
    if plan.replaces_member {
        add_line!(text, "It replaces the old one in {data_dir}, which is kept beside it.");
    } else {
        add_line!(text, "It is written into {data_dir}.");
    }
}

/// `newest` is the Unix time at which a copy was last written to.
fn describe_revisions(text: &mut String, revisions: &Revisions, newest: Option<Duration>) {
    let Revisions { now, highest_known, first, bump, is_given } = *revisions;
    let clock = go::timestamp(now);

    if is_given {
        add_line!(text, "Revisions go up by {bump}, as --bump-revision says.");
        if first <= highest_known {
            add_line!(text, "Warning: clients may see revisions from {first} on a second time.");
        } else if first > first_revision(now + CLOCK_TOLERANCE, highest_known).revision {
            add_line!(text, "Warning: a later recovery may begin below revision {first}.");
        }
        return;
    }

    add_line!(
        text,
        "Revisions go up by {bump}, to {first}, so that no client takes a new revision for a lost \
         one. They follow this host's clock, which reads {clock}."
    );

    let doubt = match newest {
        _ if first_revision(now, highest_known).is_clock_behind => format!(
            "revision {highest_known} is ahead of this clock, so this clock or that of an earlier \
             recovery is wrong"
        ),
        Some(newest) if newest > now + CLOCK_TOLERANCE => {
            format!("a copy was written at {}, so this clock may be behind", go::timestamp(newest))
        }
        Some(newest) if newest + AGE_MAX < now => {
            format!("no copy is newer than {}, so this clock may be ahead", go::timestamp(newest))
        }
        _ => return,
    };
    add_line!(
        text,
        "Warning: {doubt}. Correct a wrong clock first, or clients may see a revision twice after \
         this recovery or a later one."
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn warning(now: Duration, highest_known: i64, newest: Duration) -> String {
        let first = first_revision(now, highest_known).revision;
        let revisions = Revisions { now, highest_known, first, bump: 1, is_given: false };

        let mut text = String::new();
        describe_revisions(&mut text, &revisions, Some(newest));
        text.split_once("Warning: ").map_or(String::new(), |(_, warning)| warning.to_owned())
    }

    #[test]
    fn wrong_clock_is_reported() {
        let hour = Duration::from_secs(3600);
        let recovered_now = first_revision(NOW, 1).revision;

        assert_eq!(warning(NOW + hour, recovered_now, NOW), "");
        assert!(warning(NOW - hour, recovered_now, NOW - hour).contains("ahead of this clock"));
        assert!(warning(Duration::ZERO, 84, Duration::ZERO).contains("ahead of this clock"));
        assert!(warning(NOW - hour, 84, NOW).contains("may be behind"));
        assert!(warning(NOW + 1000 * hour, 84, NOW).contains("may be ahead"));
    }
}
