//! The steps of the remedies, as sentences with commands. No command deletes a file.

use std::path::Path;

use crate::member::{Member, Role};
use crate::situation::{Data, Mode, Server, Situation};

/// The flag that overrides every check of a new cluster.
pub const OVERRIDE_FLAG: &str = "--skip-cluster-check";

/// What a tool says before etcd's steps for adding a member. It cannot know the members' mode.
pub const AUTOMATIC_REJOIN: &str = "A member with --initial-cluster-state=auto or join needs only an \
     empty data directory, and keeps its configuration.";

/// How a node's error ends if its leader contradicts entries that it has committed. The server
/// replaces it with advice.
pub const DIVERGED: &str = "stop all members, and pass their data directories to nornutl recover, \
     which shows the writes that each lacks";

/// The placeholder for the directory of a peer that has not named it.
const UNKNOWN_DIR: &str = "DATA_DIR";

/// Quotes a word for a POSIX shell, if it needs that.
pub fn shell_word(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "%+,-./:=@_".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }

    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Like [`shell_word`], for a path.
pub fn shell_path(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}

/// The flags with which a server joins a cluster that has added it, in lines for a shell.
pub fn flags_to_join(name: &str, urls: &[String], cluster: &[String]) -> String {
    format!(
        "  --name={} --initial-advertise-peer-urls={} \\\n  --initial-cluster={} \\\n  \
         --initial-cluster-state=existing",
        shell_word(name),
        shell_word(&urls.join(",")),
        shell_word(&cluster.join(","))
    )
}

fn data_dir(server: &Server) -> &str {
    server.data_dir.as_deref().unwrap_or(UNKNOWN_DIR)
}

/// The command that empties a server's directories, and keeps their files. It renames `member`,
/// because the data directory and the WAL directory may be mount points.
fn move_aside(server: &Server, suffix: u64) -> String {
    let member = shell_word(&format!("{}/member", data_dir(server)));
    let kept = format!("{}/member.old-{suffix}", data_dir(server));
    let rename = format!("mv -T {member} {}", shell_word(&kept));

    let Some(wal_dir) = &server.wal_dir else { return rename };

    let wal_dir = shell_word(wal_dir);
    let kept_wal = shell_word(&format!("{kept}/wal"));
    format!(
        "{rename} && mkdir -p {kept_wal} && find {wal_dir} -maxdepth 1 -type f -exec mv -t \
         {kept_wal} {{}} +"
    )
}

/// How the member itself gives up its data, and becomes a member of the cluster of `target`.
pub(crate) fn replace(situation: &Situation, host: &Server, target: &Data) -> String {
    let own = &situation.own;
    let name = &own.name;
    let urls = shell_word(&own.peer_urls.join(","));
    let stop = format!("stop {name}, and run `{}` on its host", move_aside(own, situation.suffix));

    let target = situation.newest_in_cluster(target);
    let registered = target.member_at(&own.peer_urls);

    let add_standby = format!(
        "`nornctl member add {} --learner --peer-urls={urls}`, and start {name} with the settings \
         that it prints",
        shell_word(name)
    );
    if let Some(Member { id, role: Role::Standby, .. }) = registered {
        return format!("{stop}. Then run `nornctl member remove {id:x}` and {add_standby}");
    }

    // A member that joins by itself becomes a voter.
    let own_member = own.data().and_then(|data| data.member_with_id(data.member));
    if registered.is_none() && own_member.is_some_and(|member| member.role == Role::Standby) {
        return format!("{stop}. Then run {add_standby}");
    }

    if situation.mode == Mode::Manual {
        let argument = match registered {
            Some(member) => format!("{:x} --name={}", member.id, shell_word(name)),
            None => format!("{} --peer-urls={urls}", shell_word(name)),
        };
        return format!(
            "{stop}. Then run `nornctl member replace {argument}` against {}, and start {name} \
             with the flags that it prints",
            host.name
        );
    }

    // With a list that names no member of that cluster, the member would bootstrap again.
    let is_listed = |peer: &Server| peer.is_listed && target.member_at(&peer.peer_urls).is_some();
    if !target.members.is_empty() && !situation.peers.iter().any(is_listed) {
        return format!(
            "{stop}. Then start it with --initial-cluster-state=join --initial-cluster={}",
            shell_word(&initial_cluster(own, target))
        );
    }

    format!("{stop}. Then start it, and it joins by itself")
}

/// A list with the member itself, and the other members of `target`.
fn initial_cluster(own: &Server, target: &Data) -> String {
    let mut entries: Vec<String> =
        own.peer_urls.iter().map(|url| format!("{}={url}", own.name)).collect();

    for member in &target.members {
        if member.has_run && !member.is_at(&own.peer_urls) {
            entries.extend(member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
        }
    }

    entries.sort();
    entries.join(",")
}

/// How a survivor becomes a new cluster.
pub(crate) fn recover(survivor: &Server) -> String {
    let name = &survivor.name;
    let dir = shell_word(data_dir(survivor));
    let mut command = format!("nornutl recover {dir}");

    // The command reads the WAL through the link. An interrupted one may have redirected that.
    if let Some(wal_dir) = survivor.wal_dir.as_deref().map(shell_word) {
        let link = shell_word(&format!("{}/member/wal", data_dir(survivor)));
        command =
            format!("(test -L {link} || ln -sT {wal_dir} {link}) && {command} --wal-dir {wal_dir}");
    }

    // The command replaces a directory without a WAL only if it is told to.
    if survivor.data().is_none() {
        command += &format!(" --data-dir {dir}");
    }

    // The command takes the member's name and URLs from its directory, unless it is given others.
    if !survivor.is_at_registered_url() {
        command += &identity_flags(survivor);
    }

    format!(
        "stop {name}, run `{command}` on its host, and start it. If you have a continuous \
         backup or a snapshot, add it to the command, because it may be newer"
    )
}

/// How an empty server becomes a new cluster from a backup.
pub(crate) fn restore(server: &Server) -> String {
    let name = &server.name;
    let dir = shell_word(data_dir(server));
    let mut command = format!("nornutl recover BACKUP --data-dir {dir}{}", identity_flags(server));

    if let Some(wal_dir) = &server.wal_dir {
        command += &format!(" --wal-dir {}", shell_word(wal_dir));
    }

    format!(
        "stop {name}, run `{command}` on its host with your continuous backup or snapshot as \
         BACKUP, and start it"
    )
}

fn identity_flags(server: &Server) -> String {
    let name = shell_word(&server.name);
    let urls = shell_word(&server.peer_urls.join(","));

    format!(" --name {name} --initial-advertise-peer-urls {urls}")
}

/// The names of some servers, for a sentence.
pub(crate) fn names<'a>(servers: impl IntoIterator<Item = &'a Server>) -> String {
    let names: Vec<&str> = servers.into_iter().map(|server| server.name.as_str()).collect();

    match names.split_last() {
        Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}
