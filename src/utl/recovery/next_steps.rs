//! The steps after a recovery, for the mode of the recovered member.

use std::path::Path;

use norn_membership::{AUTOMATIC_REJOIN, Role, shell_path, shell_word};
use norn_node::Member;

use super::plan::RecoveryPlan;
use super::rehearsal::Sockets;

/// `old_members` are those of the cluster that was recovered. `copy` is where the chosen copy is
/// now.
pub(super) fn describe(plan: &RecoveryPlan, old_members: &[Member], copy: &Path) -> String {
    let identity = &plan.identity;

    let mut directories = format!("--data-dir={}", shell_path(&plan.target.data_dir));
    if let Some(wal_dir) = &plan.target.wal_dir {
        directories += &format!(" --wal-dir={}", shell_path(wal_dir));
    }
    let start = format!("Start {} with {directories}.\n", identity.name);

    if let Some(sockets) = &plan.sockets {
        return start_rehearsal(plan, sockets);
    }
    if identity.cluster.len() > 1 {
        return format!(
            "Run this command for each other member, with its own --name and --data-dir, with a \
             copy of {} as the only argument, and with these flags. Then start all of them.\n\n  \
             --initial-cluster-token {} --bump-revision {}{}{}\n",
            shell_path(copy),
            shell_word(&plan.token),
            plan.revisions.bump,
            if plan.users.is_old_on_purpose { " --old-users" } else { "" },
            if plan.is_copy { " --separate" } else { "" }
        );
    }

    let mut others: Vec<&Member> =
        old_members.iter().filter(|member| !identity.replaces(member)).collect();
    others.sort_by(|a, b| a.name.cmp(&b.name));

    match identity.is_automatic {
        _ if others.is_empty() || plan.is_copy => start,
        true => format!("{start}{MOVE_ASIDE}\n{AUTOMATIC_REJOIN}\n"),
        false => start + &add_by_hand(plan, &others),
    }
}

fn start_rehearsal(plan: &RecoveryPlan, sockets: &Sockets) -> String {
    let identity = &plan.identity;
    let list = initial_cluster_entries(&identity.name, &identity.urls).join(",");

    let mut directories = format!("--data-dir {}", shell_path(&plan.target.data_dir));
    if let Some(wal_dir) = &plan.target.wal_dir {
        directories += &format!(" --wal-dir {}", shell_path(wal_dir));
    }

    let client_url = shell_word(&sockets.client_url);
    format!(
        "Start it with:\n\n  nornd --name {} {directories} --initial-cluster-state join \\\n    \
         --initial-cluster {} \\\n    \
         --listen-client-urls {client_url} --listen-peer-urls {}\n\n\
         Connect with ETCDCTL_ENDPOINTS={client_url}\n",
        shell_word(&identity.name),
        shell_word(&list),
        shell_word(&sockets.peer_url)
    )
}

const MOVE_ASIDE: &str = "Then start the other members. If one still has its old data directory, \
     stop it and move that aside first, and keep it until you have checked the data.";

fn add_by_hand(plan: &RecoveryPlan, others: &[&Member]) -> String {
    let mut text = format!(
        "{MOVE_ASIDE}\nAdd them one after the other, and start each with these flags before you add \
         the next. For five seconds after a start, `member add` may report an unhealthy cluster:\n"
    );

    let mut cluster = initial_cluster_entries(&plan.identity.name, &plan.identity.urls);
    for member in others {
        let name = name_of(member);
        cluster.extend(initial_cluster_entries(&name, &member.peer_urls));

        text += &format!(
            "\n  {}\n  nornd --name={} --initial-advertise-peer-urls={} \
             --initial-cluster-state=existing \\\n    --initial-cluster={} ...\n",
            member_add(member),
            shell_word(&name),
            shell_word(&member.peer_urls.join(",")),
            shell_word(&cluster.join(","))
        );
    }
    text
}

fn member_add(member: &Member) -> String {
    let learner = if member.describe().role == Role::Standby { " --learner" } else { "" };

    format!(
        "nornctl member add {}{learner} --peer-urls={}",
        shell_word(&name_of(member)),
        shell_word(&member.peer_urls.join(","))
    )
}

/// A member that has never run has not published its name.
fn name_of(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

/// The entries of a member for `--initial-cluster`.
fn initial_cluster_entries(name: &str, urls: &[String]) -> Vec<String> {
    urls.iter().map(|url| format!("{name}={url}")).collect()
}
