//! The steps of the remedies, as sentences with commands. No command deletes a file.

use crate::situation::{Activity, Data, Member, Mode, Role, Server, Situation};

/// The flag that overrides every check of a new cluster.
pub const OVERRIDE_FLAG: &str = "--skip-cluster-check";

/// What a tool says before etcd's steps for adding a member. It cannot know the members' mode.
pub const AUTOMATIC_REJOIN: &str = "A member with --initial-cluster-state=auto or join needs only an \
     empty data directory, and keeps its configuration.";

/// The placeholder for the directory of a peer that has not named it.
const UNKNOWN_DIR: &str = "DATA_DIR";

/// Quotes a word for a POSIX shell, if it needs that.
fn quote(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "%+,-./:=@_".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }

    format!("'{}'", word.replace('\'', "'\\''"))
}

fn data_dir(server: &Server) -> &str {
    server.data_dir.as_deref().unwrap_or(UNKNOWN_DIR)
}

/// The command that empties a server's directories, and keeps their files. It renames `member`,
/// because the data directory and the WAL directory may be mount points.
fn move_aside(server: &Server, suffix: u64) -> String {
    let member = quote(&format!("{}/member", data_dir(server)));
    let kept = format!("{}/member.old-{suffix}", data_dir(server));
    let rename = format!("mv -T {member} {}", quote(&kept));

    let Some(wal_dir) = &server.wal_dir else { return rename };

    let wal_dir = quote(wal_dir);
    let kept_wal = quote(&format!("{kept}/wal"));
    format!(
        "{rename} && mkdir -p {kept_wal} && find {wal_dir} -maxdepth 1 -type f -exec mv -t \
         {kept_wal} {{}} +"
    )
}

/// How the member itself gives up its data, and becomes a member of the cluster of `target`.
pub(crate) fn replace(situation: &Situation, host: &Server, target: &Data) -> String {
    let own = &situation.own;
    let name = &own.name;
    let urls = quote(&own.peer_urls.join(","));
    let stop = format!("stop {name}, and run `{}` on its host", move_aside(own, situation.suffix));

    let target = situation.newest_in_cluster(target);
    let registered = target.member_at(&own.peer_urls);

    if let Some(Member { id, role: Role::Standby, .. }) = registered {
        return format!(
            "{stop}. Then run `nornctl member remove {id:x}` and `nornctl member add {} --learner \
             --peer-urls={urls}`, and start {name} with the settings that it prints",
            quote(name)
        );
    }

    if situation.mode == Mode::Manual {
        let argument = match registered {
            Some(member) => format!("{:x} --name={}", member.id, quote(name)),
            None => format!("{} --peer-urls={urls}", quote(name)),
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
            quote(&initial_cluster(own, target))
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
///
/// A member that waits to start a cluster of its own does so as soon as the survivor is down. It
/// must therefore be stopped first.
pub(crate) fn recover(situation: &Situation, survivor: &Server) -> String {
    let is_waiting = |(_, data): &(&Server, &Data)| {
        matches!(data.activity, Activity::Unchecked | Activity::Confirming)
    };
    let waiting = names(situation.holders().filter(is_waiting).map(|(server, _)| server));

    let steps = recover_in_place(survivor);
    if waiting.is_empty() {
        return steps;
    }

    format!(
        "first stop {waiting}, or a cluster starts there as soon as {0} is down. Then {steps}. \
         Once {0} serves, start {waiting} again",
        survivor.name
    )
}

fn recover_in_place(survivor: &Server) -> String {
    let name = &survivor.name;
    let dir = quote(data_dir(survivor));

    match &survivor.wal_dir {
        None => format!("stop {name}, run `nornutl recover {dir}` on its host, and start it"),
        // `recover` cannot exchange two directories at once.
        Some(wal_dir) => {
            let link = quote(&format!("{}/member/wal", data_dir(survivor)));
            let new_dir = quote(&format!("{}/recovered", data_dir(survivor)));
            let new_wal = quote(&format!("{wal_dir}/recovered"));
            format!(
                "stop {name}, run `ln -sT {} {link} && nornutl recover {dir} --data-dir {new_dir} \
                 --wal-dir {new_wal}` on its host, and start it with --data-dir={new_dir} \
                 --wal-dir={new_wal}",
                quote(wal_dir)
            )
        }
    }
}

/// How an empty server becomes a new cluster from a snapshot.
pub(crate) fn restore(server: &Server, suffix: u64) -> String {
    let name = &server.name;
    let mut command = format!(
        "nornutl recover backup.db --data-dir {} --name {} --initial-advertise-peer-urls {}",
        quote(data_dir(server)),
        quote(name),
        quote(&server.peer_urls.join(","))
    );

    // The WAL directory of a restore must not exist yet.
    let mut flags = String::new();
    if let Some(wal_dir) = &server.wal_dir {
        let new_wal = quote(&format!("{wal_dir}/restored-{suffix}"));
        command += &format!(" --wal-dir {new_wal}");
        flags = format!(" with --wal-dir={new_wal}");
    }

    // After a failed attempt, the directory has already been moved.
    let member = quote(&format!("{}/member", data_dir(server)));
    format!(
        "stop {name}, run `{{ ! test -e {member} || {{ {}; }}; }} && {command}` on its host with \
         your snapshot as backup.db, and start it{flags}",
        move_aside(server, suffix)
    )
}

/// The command that saves what is readable in a server's directories.
pub(crate) fn salvage(server: &Server) -> String {
    let mut command = format!("nornutl salvage {} --output salvaged.db", quote(data_dir(server)));
    if let Some(wal_dir) = &server.wal_dir {
        command += &format!(" --wal-dir {}", quote(wal_dir));
    }

    command
}

/// The names of some servers, for a sentence.
pub(crate) fn names<'a>(servers: impl IntoIterator<Item = &'a Server>) -> String {
    let names: Vec<&str> = servers.into_iter().map(|server| server.name.as_str()).collect();

    match names.split_last() {
        Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}
