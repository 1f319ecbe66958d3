//! Observes a cluster. Members are asked concurrently, every request has a timeout, and a request
//! that has failed is not repeated.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{join, join_all, join3, join4};
use norn_client::method::{self, Method};
use norn_client::{Code, Error, EtcdError};
use norn_command::exit::{self, CommandError, CommandResult};
use norn_go::{self as go, urls};
use norn_membership::Advice;
use norn_proto::etcdserverpb as pb;
use norn_proto::nornpb::TopRequest;
use prost::Message;

use super::observed::{Cluster, Member, Observed, Prefixes, Sample, Timeline, Unavailable};
use super::{histories, http_probe, prefixes};
use crate::commands::http_connection::Connection;
use crate::commands::metrics::Metrics;
use crate::connect::{CallFailure, Client, Config};

/// The time between the two samples, in which the load is measured. It is the default of `top`.
const WINDOW: Duration = Duration::from_secs(1);
/// As many rows, and prefixes as deep, as `top` shows by default.
const TOP: TopRequest =
    TopRequest { duration_ms: WINDOW.as_millis() as u32, depth: 2, limit: 5, order: 0 };
/// A hash reads the whole database. This much takes about a second.
const HASHED_BYTES_MAX: u64 = 128_000_000;

/// An endpoint, and what has been observed there.
struct Probe {
    client: Observed<Client>,
    /// A client that does not log in, for HTTP.
    anonymous: Client,
    listing: Observed<pb::MemberListResponse>,
    member: Member,
    /// Whether a proxy or a load balancer is known to stand before the members.
    is_indirect: bool,
}

pub(super) async fn cluster(
    config: &Config,
    backup: Option<Observed<Vec<Timeline>>>,
) -> CommandResult<Cluster> {
    let given = join_all(config.endpoints.iter().map(|url| Probe::open(config, url))).await;
    let given: Result<Vec<Probe>, Error> = given.into_iter().collect();
    let mut probes = given.map_err(|error| CommandError::new(exit::BAD_CONNECTION, error))?;

    let listing = newest_listing(&probes);
    let listed = listing.as_ref().map_or(&[][..], |listing| &listing.members);
    // The command line may reach a member whose advertised URLs cannot be reached from here.
    let direct = probes.iter().filter(|probe| !probe.is_indirect);
    let responses: Vec<_> = direct.filter_map(|probe| probe.member.first.header()).collect();
    let is_reached = |id| responses.iter().any(|header| header.member_id == id);
    let advertised = listed
        .iter()
        .filter(|member| !is_reached(member.id))
        .flat_map(|member| &member.client_ur_ls);
    let untried = advertised.filter(|url| !probes.iter().any(|probe| probe.member.is_at(url)));
    let found = join_all(untried.map(|url| Probe::open(config, url))).await;
    probes.extend(found.into_iter().flatten());

    join_all(probes.iter_mut().map(Probe::measure_load)).await;
    join_all(probes.iter_mut().map(Probe::sample_again)).await;

    mark_other_histories(&mut probes, &listing).await;

    let members = match_members(listed, probes.iter().map(|probe| probe.member.clone()).collect());
    let time = unix_time();
    let mut cluster =
        Cluster { time, listing, members, prefixes: Ok(Prefixes::default()), backup: None };

    let client_of = |member: &Member| {
        cluster.ensure_serving(member)?;
        member.second.status()?;
        let probe = probes.iter().find(|probe| probe.member.endpoint == member.endpoint);
        probe.expect("a member with a status has a probe").client.clone()
    };
    let clients: Vec<_> = cluster.members.iter().map(client_of).collect();
    let (hashes, prefixes) = join(hashes(&cluster, &clients), survey(&cluster, &clients)).await;
    for (member, hash) in cluster.members.iter_mut().zip(hashes) {
        member.hash = hash;
    }
    cluster.prefixes = prefixes;

    cluster.backup = match backup {
        Some(Ok(timelines)) => Some(Ok(with_contradictions(timelines, &cluster, &clients).await)),
        other => other,
    };
    Ok(cluster)
}

/// Marks the timelines of this cluster's ID whose last hash differs from the leader's.
async fn with_contradictions(
    mut timelines: Vec<Timeline>,
    cluster: &Cluster,
    clients: &[Observed<Client>],
) -> Vec<Timeline> {
    let is_small =
        |member: &Member| member.second.size_in_use().is_ok_and(|size| size <= HASHED_BYTES_MAX);
    let mut members = cluster.members.iter().zip(clients);
    let Some((_, leader)) =
        members.find(|(member, _)| member.second.is_leader() && is_small(member))
    else {
        return timelines;
    };

    for timeline in &mut timelines {
        let is_own = timeline.is_current && Some(timeline.cluster_id) == cluster.id();
        let Some(recorded) = timeline.hash.filter(|_| is_own) else { continue };

        let request = pb::HashKvRequest { revision: recorded.revision };
        timeline.is_contradicted =
            call(leader, &method::HASH_KV, &request).await.is_ok_and(|now| {
                now.compact_revision == recorded.compact_revision && now.hash != recorded.hash
            });
    }
    timelines
}

impl Probe {
    /// Takes the first sample.
    ///
    /// # Errors
    /// The TLS files are unusable.
    async fn open(config: &Config, endpoint: &str) -> Result<Probe, Error> {
        let anonymous = Config { user: None, token: String::new(), ..config.clone() };
        let anonymous = Client::fail_fast(&anonymous, endpoint).await?;
        let mut member = Member::unobserved(endpoint, &Unavailable::new("it does not respond"));

        let grpc = async {
            let client = Client::fail_fast(config, endpoint).await;
            let client =
                client.map_err(|error| Unavailable(format!("cannot log in: {}", reason(error))));
            let request = pb::MemberListRequest { linearizable: false };
            let list = method::MEMBER_LIST.without_leader();
            let (status, listing) = join(status(&client), call(&client, &list, &request)).await;
            (client, status, listing)
        };
        let timed_metrics = async { (unix_time(), metrics(&anonymous).await, unix_time()) };
        let ((client, status, listing), (sent, metrics, received), (certificate_expiry, unready)) =
            join3(grpc, timed_metrics, readiness(config, endpoint)).await;

        // The member has read its clock at some time during the request.
        let clock = metrics.as_ref().ok().and_then(|metrics| metrics.value("norn_time_seconds"));
        let offset = |clock: f64| clock - clock.max(sent.as_secs_f64()).min(received.as_secs_f64());
        member.clock_offset = clock.map(offset);

        member.first = Sample { status, metrics };
        member.certificate_expiry = certificate_expiry;
        member.unready = unready;

        let is_proxy = listing.as_ref().is_ok_and(lists_proxies);
        let listing = if is_proxy { Err(Unavailable::new("it is a gRPC proxy")) } else { listing };
        let is_indirect = is_proxy || member.first.mixes_members();
        if is_indirect {
            member.forget_http();
        }
        Ok(Probe { client, anonymous, listing, member, is_indirect })
    }

    /// Whether both endpoints have one cluster ID, and cannot have one history.
    async fn contradicts(&self, other: &Probe) -> bool {
        let (own, theirs) = (&self.member, &other.member);
        if histories::are_strangers(&self.listing, &other.listing) {
            return true;
        }

        // Two endpoints with one member ID must lead to one process.
        let Some(revision) = histories::revision_of_same_member(own, theirs) else { return false };
        if histories::has_gone_back(own, theirs) || histories::has_gone_back(theirs, own) {
            return true;
        }
        if !own.second.size_in_use().is_ok_and(|size| size <= HASHED_BYTES_MAX) {
            return false;
        }

        let request = pb::HashKvRequest { revision };
        let hash = async |probe: &Probe| call(&probe.client, &method::HASH_KV, &request).await;
        match join(hash(self), hash(other)).await {
            (Ok(own), Ok(theirs)) => {
                own.compact_revision == theirs.compact_revision && own.hash != theirs.hash
            }
            _ => false,
        }
    }

    /// Takes the whole window, also if the member cannot measure.
    async fn measure_load(&mut self) {
        let load = async {
            self.member.first.status()?;
            let client = self.client.clone()?;
            let timeout = client.config().command_timeout.saturating_add(WINDOW);
            let load = client.with_timeout(timeout).call(&method::TOP, &TOP).await;
            load.map_err(|error| match error.status().map(|status| status.code) {
                Some(Code::Unimplemented) => {
                    Unavailable::new("etcd, proxies and older versions of Norn do not support top")
                }
                _ => reason(error),
            })
        };
        self.member.load = join(load, tokio::time::sleep(WINDOW)).await.0;
    }

    async fn sample_again(&mut self) {
        let first = &self.member.first;
        let (status, metrics, unready, advice) = join4(
            async {
                first.status()?;
                status(&self.client).await
            },
            async {
                first.metrics()?;
                metrics(&self.anonymous).await
            },
            // A member that has just started does not know yet what it waits for.
            async {
                self.member.waits_for()?;
                readiness(self.anonymous.config(), &self.member.endpoint).await.1.ok()
            },
            async {
                let serves_http = first.metrics.is_ok() || self.member.waits_for().is_some();
                if serves_http { advice(&self.anonymous).await } else { None }
            },
        )
        .await;

        self.member.second = Sample { status, metrics };
        self.member.advice = advice;
        if let Some(unready) = unready {
            self.member.unready = Ok(unready);
        }
        if self.member.second.mixes_members() {
            self.member.forget_http();
        }
    }
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Marks the endpoints that have the ID of the cluster of `listing`, but are not part of it.
async fn mark_other_histories(probes: &mut [Probe], listing: &Observed<pb::MemberListResponse>) {
    // The endpoint that has sent the listing comes first, so it is never marked.
    let mut order: Vec<usize> = (0..probes.len()).filter(|at| !probes[*at].is_indirect).collect();
    order.sort_by_key(|at| probes[*at].listing != *listing);

    for (position, at) in order.iter().enumerate() {
        for earlier in &order[..position] {
            let is_own = !probes[*earlier].member.has_other_history;
            if is_own && probes[*at].contradicts(&probes[*earlier]).await {
                probes[*at].member.has_other_history = true;
            }
        }
    }
}

/// A gRPC proxy that advertises a URL lists the proxies in place of the members, without IDs.
fn lists_proxies(listing: &pb::MemberListResponse) -> bool {
    listing.header.is_none_or(|header| header.cluster_id == 0)
        || listing.members.iter().any(|member| member.id == 0)
}

impl Member {
    /// Each HTTP request has its own connection, which may have reached another member.
    fn forget_http(&mut self) {
        let reason = Unavailable::new("its endpoint is a proxy or a load balancer");
        self.first.metrics = Err(reason.clone());
        self.second.metrics = Err(reason.clone());
        self.unready = Err(reason);
        self.advice = None;
        self.clock_offset = None;
    }

    fn is_at(&self, url: &str) -> bool {
        let place = |url| urls::socket_path(url).unwrap_or_else(|| urls::address(url));
        place(&self.endpoint) == place(url)
    }
}

fn reason(error: Error) -> Unavailable {
    let CallFailure(status) = error.into();
    match status.etcd_error() {
        Some(EtcdError::PermissionDenied) => {
            Unavailable::new("permission denied; pass a user with the root role")
        }
        _ => Unavailable(status.message),
    }
}

async fn call<Q: Message, R: Message + Default>(
    client: &Observed<Client>,
    method: &Method<Q, R>,
    request: &Q,
) -> Observed<R> {
    let client = client.as_ref().map_err(Clone::clone)?;
    // The library's own call logs no warning: failures are part of the report.
    norn_client::Client::call(client, method, request).await.map_err(reason)
}

async fn status(client: &Observed<Client>) -> Observed<pb::StatusResponse> {
    call(client, &method::STATUS, &pb::StatusRequest {}).await
}

async fn metrics(client: &Client) -> Observed<Metrics> {
    let page = client.http_get("/metrics").await;
    let page = page.map_err(|error| {
        Unavailable(format!("cannot read /metrics ({error}); pass any --listen-client-http-urls"))
    })?;
    let metrics = Metrics::parse(&page);
    match metrics.build() {
        Some(_) => Ok(metrics),
        None => Err(Unavailable::new("this endpoint does not serve the metrics of a member")),
    }
}

/// The member's own advice. It needs neither a login nor a leader. etcd has none.
async fn advice(client: &Client) -> Option<Advice> {
    let page = client.http_get("/norn/advice").await.ok()?;
    serde_json::from_str(&page).ok()?
}

async fn within<T>(config: &Config, step: impl Future<Output = Observed<T>>) -> Observed<T> {
    let timeout = config.command_timeout;
    let late = |_| Unavailable(format!("no response within {}", go::format_duration(timeout)));
    tokio::time::timeout(timeout, step).await.map_err(late)?
}

/// The expiry of the endpoint's certificate, and the readiness checks that fail.
async fn readiness(
    config: &Config,
    endpoint: &str,
) -> (Observed<Option<i64>>, Observed<Vec<String>>) {
    let open = async { Connection::open(config, endpoint).await.map_err(Unavailable::new) };
    match within(config, open).await {
        Ok(open) => {
            (Ok(open.certificate_expiry), within(config, http_probe::failed_checks(open)).await)
        }
        Err(reason) => (Err(reason.clone()), Err(reason)),
    }
}

/// The most recent member list of the cluster of the first endpoint that has one.
fn newest_listing(probes: &[Probe]) -> Observed<pb::MemberListResponse> {
    let cluster_id = |probe: &Probe| Some(probe.listing.as_ref().ok()?.header?.cluster_id);
    let first = probes.iter().find_map(cluster_id);
    let own = probes.iter().filter(|probe| cluster_id(probe) == first);
    let newest = own.max_by_key(|probe| probe.member.first.applied().ok());
    newest.map_or_else(|| Err(Unavailable::new("no endpoint")), |probe| probe.listing.clone())
}

/// Assigns the endpoints to the listed members: by the ID that responded there, or else by URL.
fn match_members(listed: &[pb::Member], mut probed: Vec<Member>) -> Vec<Member> {
    let is_listed = |id| listed.iter().any(|listed| listed.id == id);
    let mut members = Vec::new();
    for entry in listed {
        let is_own = |member: &mut Member| match member.first.id().filter(|id| is_listed(*id)) {
            _ if member.has_other_history => false,
            Some(id) => id == entry.id,
            None => entry.client_ur_ls.iter().any(|url| member.is_at(url)),
        };
        let mut own: Vec<_> = probed.extract_if(.., is_own).collect();
        own.sort_by_key(|member| (member.first.status.is_ok(), member.responds()));
        let best = own.into_iter().rev().reduce(with_http_of);
        let member = best.unwrap_or_else(|| {
            let endpoint = entry.client_ur_ls.first().map_or("", String::as_str);
            Member::unobserved(endpoint, &Unavailable::new("its URL does not lead to it from here"))
        });
        members.push(Member { listed: Some(entry.clone()), ..member });
    }

    members.sort_by_key(Member::label);
    members.extend(probed);
    members
}

/// A member with `--listen-client-http-urls` serves gRPC and HTTP at different endpoints.
fn with_http_of(mut member: Member, other: Member) -> Member {
    if member.second.metrics.is_err() && other.second.metrics.is_ok() {
        member.first.metrics = other.first.metrics;
        member.second.metrics = other.second.metrics;
        member.unready = other.unready;
        member.advice = other.advice;
    }
    member
}

/// The hash of each member at the newest revision that all have.
async fn hashes(
    cluster: &Cluster,
    clients: &[Observed<Client>],
) -> Vec<Observed<pb::HashKvResponse>> {
    let revisions = cluster.serving().filter_map(|member| Some(member.second.header()?.revision));
    let request = pb::HashKvRequest { revision: revisions.min().unwrap_or(0) };
    let size = cluster.serving().filter_map(|member| member.second.size_in_use().ok()).max();

    let hash = async |client| {
        if size > Some(HASHED_BYTES_MAX) {
            return Err(Unavailable(format!(
                "a hash would read more than {}; run `nornctl endpoint hashkv --cluster --rev {}`",
                go::format_size(HASHED_BYTES_MAX),
                request.revision
            )));
        }
        if cluster.serving().count() < 2 {
            return Err(Unavailable::new("no other member is known to serve"));
        }
        call(client, &method::HASH_KV, &request).await
    };
    join_all(clients.iter().map(hash)).await
}

/// Surveys the keys of one member: a follower that is up to date, if there is one.
async fn survey(cluster: &Cluster, clients: &[Observed<Client>]) -> Observed<Prefixes> {
    let best = cluster.members.iter().zip(clients).max_by_key(|(member, client)| {
        let is_current = cluster.lag(member) == Ok(0);
        (client.is_ok(), member.is_voter(), is_current, !member.second.is_leader())
    });
    let (_, client) = best.ok_or_else(|| Unavailable::new("no endpoint"))?;

    let timeout = client.as_ref().map_err(Clone::clone)?.config().command_timeout;
    let began = std::time::Instant::now();
    let range = method::RANGE.without_leader();
    let read = async |request| call(client, &range, &request).await;
    prefixes::survey(read, || began.elapsed() < timeout).await
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::healthy;
    use super::*;

    #[test]
    fn endpoints_are_matched_by_id_and_then_by_url() {
        let cluster = healthy();
        let silent = |endpoint| Member::unobserved(endpoint, &Unavailable::new("refused"));
        let at = |endpoint: &str| Member {
            listed: None,
            endpoint: endpoint.to_owned(),
            ..cluster.members[0].clone()
        };
        // n1 responds through a tunnel and at the URL of n3, but not at its own.
        let probed =
            vec![silent("n1:1"), at("n3:1"), at("tunnel:1"), silent("n2:1"), silent("typo:1")];
        let members = match_members(&cluster.listing.as_ref().unwrap().members, probed);
        let found = members.iter().map(|m| format!("{} {} {}", m.label(), m.endpoint, m.role()));
        let wanted = [
            "n1 tunnel:1 leader",
            "n2 n2:1 unreachable",
            "n3 http://n3:1 unreachable",
            "typo:1 typo:1 unreachable",
        ];
        assert_eq!(found.into_iter().collect::<Vec<_>>(), wanted);
    }

    #[test]
    fn metrics_of_another_member_are_noticed() {
        let mut sample = healthy().members.remove(0).first;
        for (id, is_mixed) in [(1, false), (2, true)] {
            sample.metrics = Ok(Metrics::parse(&format!("etcd_server_id{{server_id=\"{id}\"}} 1")));
            assert_eq!(sample.mixes_members(), is_mixed);
        }
    }

    #[test]
    fn grpc_and_http_endpoints_of_a_member_are_merged() {
        let cluster = healthy();
        let mut grpc = cluster.members[0].clone();
        let mut http = cluster.members[0].clone();
        grpc.second.metrics = Err(Unavailable::new("not HTTP"));
        http.endpoint = "n1:2".to_owned();
        http.first.status = Err(Unavailable::new("not gRPC"));
        http.first.metrics = Ok(Metrics::parse("etcd_server_id{server_id=\"1\"} 1"));
        let members = match_members(&cluster.listing.unwrap().members[..1], vec![grpc, http]);
        let [member] = &members[..] else { panic!("{} members", members.len()) };
        assert!(member.endpoint == "http://n1:1" && member.second.metrics.is_ok());
    }
}
