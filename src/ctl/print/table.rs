//! The `table` format, for the few replies that support it.

use norn_command::table;
use norn_go as go;

use super::output::Output;
use super::{Reply, Unsupported, hash_rows, member_rows, status_rows};

pub(super) fn render(out: &mut Output<'_>, reply: &Reply<'_>) -> Result<(), Unsupported> {
    let (head, rows): (&[&str], _) = match reply {
        Reply::MemberList(response) => (
            &["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"],
            member_rows(response),
        ),
        Reply::Health(all) => (
            &["ENDPOINT", "HEALTH", "TOOK", "ERROR"],
            all.iter()
                .map(|health| {
                    vec![
                        health.endpoint.clone(),
                        health.healthy.to_string(),
                        go::format_duration(health.took),
                        health.error.clone(),
                    ]
                })
                .collect(),
        ),
        Reply::Status(all) => (
            &[
                "ENDPOINT",
                "ID",
                "VERSION",
                "STORAGE VERSION",
                "DB SIZE",
                "IN USE",
                "PERCENTAGE NOT IN USE",
                "QUOTA",
                "IS LEADER",
                "IS LEARNER",
                "RAFT TERM",
                "RAFT INDEX",
                "RAFT APPLIED INDEX",
                "ERRORS",
                "DOWNGRADE TARGET VERSION",
                "DOWNGRADE ENABLED",
            ],
            status_rows(all),
        ),
        Reply::HashKv(all) => (&["ENDPOINT", "HASH", "HASH REVISION"], hash_rows(all)),
        _ => return Err(Unsupported),
    };
    out.write(table::render(head, &rows).as_bytes());
    Ok(())
}
