//! With `--initial-cluster-state=auto` or `join`, a member's name and URLs default to what follows
//! from `--initial-cluster` and the host name, so that all machines can have the same flags.

use std::net::IpAddr;

use norn_go::urls::{self, address, host};

use super::ConfigError;
use super::flags::{self, FlagValues};

/// How a member with an empty data directory finds its cluster by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AutoMode {
    BootstrapOrJoin,
    JoinOnly,
}

impl AutoMode {
    /// `None` for `new` and `existing`.
    pub(crate) fn read(values: &FlagValues) -> Option<AutoMode> {
        match values.text("initial-cluster-state") {
            "auto" => Some(AutoMode::BootstrapOrJoin),
            "join" => Some(AutoMode::JoinOnly),
            _ => None,
        }
    }
}

pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the flags, with the member's name and URLs derived where they are not given.
pub(super) fn with_defaults(
    given: &FlagValues,
    host_name: impl Fn() -> String,
) -> Result<FlagValues, ConfigError> {
    let mut values = given.clone();
    let is_given = |name| given.is_set(name) && !given.text(name).is_empty();
    if AutoMode::read(given).is_none() {
        return Ok(values);
    }
    if is_given("discovery-srv") || is_given("discovery-endpoints") {
        return Err(ConfigError::AutoWithDiscovery);
    }
    // The default list has only this member.
    if !is_given("initial-cluster") {
        return Ok(values);
    }

    let list = urls::parse_cluster(given.text("initial-cluster"))?;
    let name = if is_given("name") {
        given.text("name").to_owned()
    } else {
        find_name(list.iter().collect::<Vec<_>>(), host_name())?
    };
    // A member with data starts even if a shorter list omits it. Its entry was probably like the
    // others.
    let guess = || Some(vec![with_host(list.values().flatten().next()?, &host_name())]);
    let Some(peer_urls) = list.get(&name).cloned().or_else(guess) else { return Ok(values) };

    let mut set_default = |flag: &str, value: Vec<String>| {
        if let Some(flag) = flags::find(flag).filter(|flag| !is_given(flag.name)) {
            values.set(flag, value.join(","));
        }
    };

    let wanted: Vec<_> = peer_urls.iter().map(|url| bindable(url)).collect();
    // A port that is bound on all addresses cannot be bound on one of them too.
    let widest = |url: &String| Some(with_host(url, "0.0.0.0")).filter(|all| wanted.contains(all));
    let mut listen_urls: Vec<_> =
        wanted.iter().map(|url| widest(url).unwrap_or(url.clone())).collect();
    listen_urls.sort();
    listen_urls.dedup();

    set_default("listen-peer-urls", listen_urls);
    set_default("initial-advertise-peer-urls", peer_urls.clone());
    set_default("advertise-client-urls", client_urls(given, &peer_urls[0]));
    set_default("name", vec![name]);
    Ok(values)
}

/// The entry whose name or host is the host name. If there is none, domains are ignored. If there
/// still is none, it is the name of an unlisted member.
fn find_name(list: Vec<(&String, &Vec<String>)>, host_name: String) -> Result<String, ConfigError> {
    let full_name: fn(&str) -> &str = |name| name.trim_end_matches('.');
    let first_label: fn(&str) -> &str = |name| name.split('.').next().unwrap_or(name);

    for part in [full_name, first_label] {
        let is_own = |name: &str| part(name).eq_ignore_ascii_case(part(&host_name));
        let is_own_host = |url: &String| host(url).parse::<IpAddr>().is_err() && is_own(host(url));
        let own = list.iter().filter(|(name, urls)| is_own(name) || urls.iter().any(is_own_host));
        match own.collect::<Vec<_>>()[..] {
            [] => {}
            [(name, _)] => return Ok((*name).clone()),
            _ => return Err(ConfigError::AmbiguousHostName { host_name }),
        }
    }
    Ok(first_label(&host_name).to_owned())
}

fn with_host(url: &str, host: &str) -> String {
    let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
    let port = address(url).rsplit_once(':').map_or("", |(_, port)| port);
    format!("{scheme}://{host}:{port}")
}

/// A name cannot be bound, and its address may change, so it stands for all addresses.
fn bindable(url: &str) -> String {
    match super::member_urls::check_bindable(url) {
        Ok(()) => url.to_owned(),
        Err(_) => with_host(url, "0.0.0.0"),
    }
}

/// The client URLs that other machines can use, or else the local ones.
fn client_urls(values: &FlagValues, peer_url: &str) -> Vec<String> {
    let own_host = address(peer_url).rsplit_once(':').map_or("localhost", |(host, _)| host);
    let listen_urls = values.urls("listen-client-urls");
    let external = listen_urls.iter().filter_map(|url| match host(url).parse::<IpAddr>().ok()? {
        ip if ip.is_unspecified() => Some(with_host(url, own_host)),
        ip => (!ip.is_loopback()).then(|| url.clone()),
    });
    let mut external: Vec<_> = external.collect();
    external.dedup();
    if external.is_empty() { listen_urls } else { external }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name, and then the URLs: peers' listen and advertise, and clients' advertise.
    fn derive(host_name: &str, flags: &str) -> String {
        let args = format!("--initial-cluster-state=auto --initial-cluster={flags}");
        let given =
            flags::parse(&args.split(' ').map(str::to_owned).collect::<Vec<_>>(), []).unwrap();
        let names =
            ["name", "listen-peer-urls", "initial-advertise-peer-urls", "advertise-client-urls"];
        match with_defaults(&given, || host_name.to_owned()) {
            Ok(values) => names.map(|name| values.text(name)).join(" "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn entry_is_found_by_host_name() {
        for (host_name, list, name) in [
            ("b", "a=http://10.0.0.1:1,b=http://10.0.0.2:1", "b "),
            ("B.example.com", "a=http://10.0.0.1:1,b=http://10.0.0.2:1", "b "),
            ("db-1", "a=http://db-0.db.svc:1,b=http://db-1.db.svc:1", "b "),
            ("db.west", "a=http://db.east:1,b=http://db.west.:1", "b "),
            ("db", "a=http://db.east:1,b=http://db.west:1", "several entries"),
            ("db-1", "a=http://db-10:1", "db-1 http://0.0.0.0:1 http://db-1:1"),
            ("10", "a=http://10.0.0.1:1", "10 "),
            ("a", "a=http://a:1,b=http://b:1 --name=b", "b "),
            ("a", "a=http://a:1 --name=unlisted", "unlisted "),
        ] {
            let derived = derive(host_name, list);
            assert!(derived.starts_with(name), "{host_name} in {list}: {derived}");
        }
    }

    #[test]
    fn urls_default_to_those_of_the_entry() {
        for (flags, urls) in [
            (
                "a=http://10.0.0.1:1,a=http://a:1",
                "http://0.0.0.0:1 http://10.0.0.1:1,http://a:1 http://localhost:2379",
            ),
            ("a=https://a:1", "https://0.0.0.0:1 https://a:1 http://localhost:2379"),
            ("a=http://10.0.0.1:1", "http://10.0.0.1:1 http://10.0.0.1:1 http://localhost:2379"),
            (
                "a=http://a:1 --listen-client-urls=http://127.0.0.1:3,https://0.0.0.0:2",
                "http://0.0.0.0:1 http://a:1 https://a:2",
            ),
            (
                "a=http://[fd00::1]:1 --listen-client-urls=http://[::]:2",
                "http://[fd00::1]:1 http://[fd00::1]:1 http://[fd00::1]:2",
            ),
            (
                "a=http://nat:1 --listen-peer-urls=http://10.0.0.1:9 --advertise-client-urls=http://c:3",
                "http://10.0.0.1:9 http://nat:1 http://c:3",
            ),
        ] {
            assert_eq!(derive("a", flags), format!("a {urls}"));
        }
    }
}
