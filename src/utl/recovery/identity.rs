//! The name, the peer URLs and the mode of the recovered member. They belong to the host on which
//! it will run, and not to the copy.

use std::collections::BTreeMap;

use norn_command::exit::{CommandResult, bad_args};
use norn_command::flags::CommandLine;
use norn_go::urls;
use norn_node::{Member, is_generated_member_id};

use super::copies::Copies;
use super::input::RecoveryInput;
use super::rehearsal::Sockets;
use crate::cli::arguments::command_error;

/// The defaults of a server.
const DEFAULT: (&str, &str) = ("default", "http://localhost:2380");
const REHEARSAL_NAME: &str = "rehearsal";

pub(super) struct Identity {
    pub(super) name: String,
    pub(super) urls: Vec<String>,
    /// The peer URLs of all members of the new cluster, by name.
    pub(super) cluster: BTreeMap<String, Vec<String>>,
    /// The ID of the old member whose place it takes.
    pub(super) predecessor: Option<u64>,
    /// Whether it runs with the state `auto` or `join`.
    pub(super) is_automatic: bool,
}

impl Identity {
    /// `local` is the last member that has run in the data directory of the new one. Only a
    /// rehearsal has `sockets`.
    pub(super) fn choose(
        line: &CommandLine,
        copies: &Copies,
        local: Option<&RecoveryInput>,
        sockets: Option<&Sockets>,
    ) -> CommandResult<Identity> {
        let given = |flag: &str| Some(line.text(flag)).filter(|text| !text.is_empty());
        let is_rehearsal = sockets.is_some();
        let (default_name, default_url) =
            sockets.map_or(DEFAULT, |sockets| (REHEARSAL_NAME, sockets.peer_url.as_str()));

        let mut url_flags = ["initial-cluster", "initial-advertise-peer-urls"].into_iter();
        if let Some(flag) = url_flags.find(|flag| is_rehearsal && given(flag).is_some()) {
            return bad_args(format!(
                "a rehearsal listens only on private sockets: remove --{flag}"
            ));
        }

        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let chosen = &copies.chosen;
        let members = copies.members();
        let local_member = local.and_then(RecoveryInput::own_member);
        let in_old_cluster = members
            .iter()
            .find(|member| Some(member.name.as_str()) == given("name"))
            .or(local_member)
            .or_else(|| find_on_host(members, &host_name))
            .or_else(|| chosen.own_member());

        // A copy must not get the name and the URLs of a member of the real cluster.
        let predecessor = if line.bool("separate") { local_member } else { in_old_cluster };
        let predecessor = predecessor.filter(|_| !is_rehearsal);

        let old_name =
            predecessor.map(|member| member.name.as_str()).filter(|name| !name.is_empty());
        let name = given("name").or(old_name).unwrap_or(default_name).to_owned();

        let listed = given("initial-cluster").map(urls::parse_cluster).transpose();
        let listed = listed.map_err(command_error)?;
        let urls = match (&listed, given("initial-advertise-peer-urls"), predecessor) {
            (Some(list), ..) => match list.get(&name) {
                Some(urls) => urls.clone(),
                None => {
                    return bad_args(format!(
                        "--initial-cluster needs an entry {name}=URL, or --name one of its names"
                    ));
                }
            },
            (None, Some(urls), _) => urls.split(',').map(|url| url.trim().to_owned()).collect(),
            (None, None, Some(member)) => member.peer_urls.clone(),
            (None, None, None) => vec![default_url.to_owned()],
        };
        for url in &urls {
            urls::validate(url).map_err(command_error)?;
        }
        if let Some(advertised) = given("initial-advertise-peer-urls").filter(|_| listed.is_some())
        {
            check_same_urls(&name, &urls, advertised)?;
        }

        // Only a member with `auto` or `join` generates an ID.
        let is_automatic = local.and_then(recorded_mode).or_else(|| recorded_mode(chosen));
        let mut all_members = copies.all().flat_map(|copy| &copy.candidate.members);
        let has_generated_ids = all_members.any(|member| is_generated_member_id(member.id));

        Ok(Identity {
            cluster: listed.unwrap_or_else(|| BTreeMap::from([(name.clone(), urls.clone())])),
            name,
            urls,
            predecessor: predecessor.map(|member| member.id),
            is_automatic: is_automatic.unwrap_or(has_generated_ids),
        })
    }

    /// Whether the new member takes the place of this member of the old cluster.
    pub(super) fn replaces(&self, member: &Member) -> bool {
        let has_url = member.peer_urls.iter().any(|url| self.urls.contains(url));
        self.predecessor == Some(member.id) || member.name == self.name || has_url
    }
}

/// `listed` are the member's URLs in `--initial-cluster`, sorted.
fn check_same_urls(name: &str, listed: &[String], advertised: &str) -> CommandResult {
    let mut urls: Vec<String> =
        advertised.split(',').map(|url| urls::normalize(url.trim())).collect();
    urls.sort();

    if urls == listed {
        return Ok(());
    }
    bad_args(format!(
        "--initial-cluster has {name}={} but --initial-advertise-peer-urls is {advertised}",
        listed.join(",")
    ))
}

/// Whether the member of a directory has run with the state `auto` or `join`.
fn recorded_mode(input: &RecoveryInput) -> Option<bool> {
    let id = input.own_member()?.id;
    Some(input.candidate.lineage.is_automatic.unwrap_or(is_generated_member_id(id)))
}

/// Finds the only member whose name, or the host of whose URL, is this host name. Domains are
/// ignored.
fn find_on_host<'a>(members: &'a [Member], host_name: &str) -> Option<&'a Member> {
    let first_label = |name: &str| name.split('.').next().unwrap_or(name).to_ascii_lowercase();
    let is_own = |name: &str| first_label(name) == first_label(host_name);
    let is_on_host = |member: &&Member| {
        is_own(&member.name) || member.peer_urls.iter().any(|url| is_own(urls::host(url)))
    };

    match members.iter().filter(is_on_host).collect::<Vec<_>>()[..] {
        [only] => Some(only),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_selects_only_one_member() {
        let member = |name, url: &str| Member::new(name, vec![url.to_owned()], "", None);
        let members = [
            member("n1", "https://10.0.0.1:2380"),
            member("b", "https://N2.example.com:2380"),
            member("c", "http://shared:1"),
            member("d", "http://shared:2"),
        ];
        let find = |host_name| find_on_host(&members, host_name).map(|member| member.name.as_str());

        assert_eq!([find("n1.example.com"), find("n2")], [Some("n1"), Some("b")]);
        assert_eq!([find("shared"), find("other")], [None, None]);
    }
}
