//! The bootstrap check: a member whose ID follows from its flags asks its peers whether it has run
//! before. [`decide`] judges each response.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use norn_knobs::sometimes;
use norn_membership::{Conflict, Data, Directory, FirstStart, Server, Situation, Verdict, decide};
use norn_node::{LogOrigin, Member, Node, NodeInput, cluster_id};

use super::survey::{Membership, Survey, query_membership};
use super::{BootstrapError, initial_members, initial_state, joining_flags, other_urls, protocol};
use crate::config::MemberConfig;
use crate::connections::dialer::Dialer;
use crate::event_loop::Core;
use crate::platform::runtime::{task, time};

/// Timeout for asking a peer whether it knows this member.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the same query before bootstrapping a new cluster. A running cluster responds faster
/// than this, and the other initial members of a new cluster may not be up yet. Each initial member
/// is queried again before the node accepts its messages.
const PRECHECK_TIMEOUT: Duration = Duration::from_millis(100);
/// Delay before querying an unresponsive member again. At most a tenth of an election timeout.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The check of one member against the peer at one URL.
struct Check<'a> {
    config: &'a MemberConfig,
    dialer: &'a Dialer,
    own: FirstStart,
    /// The member's peer URLs.
    own_urls: &'a [String],
    url: &'a str,
}

impl Check<'_> {
    fn situation(&self, membership: &Membership) -> Situation {
        let data = Data {
            cluster: membership.cluster,
            members: membership.members.iter().map(Member::describe).collect(),
            initial_state: membership.initial_state,
            ..Data::default()
        };

        let own = Directory::Empty { member: self.own.member };
        let peer = Server::new(self.url, &[self.url.to_owned()], Directory::Data(data));

        let mut situation =
            Survey::of_list(self.config, self.dialer).own_situation(own, vec![peer]);
        situation.own.peer_urls = self.own_urls.to_vec();
        situation.first_start = Some(self.own);
        situation
    }

    /// Decides by the peer's response. Its token costs another request, so it is queried only if
    /// the verdict depends on it.
    async fn decide(&self, membership: &Membership) -> Verdict {
        let Check { config, dialer, url, .. } = self;
        let mut situation = self.situation(membership);

        if decide(&situation) == Verdict::Refuse(Conflict::OtherCluster) {
            // The address may have passed to an unrelated server between the two requests.
            let cluster = protocol::cluster_with_same_token(dialer, config, url).await;
            situation.peers[0].has_other_token = cluster != Some(membership.cluster);
        }
        decide(&situation)
    }

    fn error(&self, conflict: Conflict, membership: &Membership) -> BootstrapError {
        let id = self.own.member;
        let url = self.url.to_owned();
        let data_dir = self.config.data_dir.clone();

        match conflict {
            Conflict::HasRun if self.own.is_restored => BootstrapError::Survivor { id, url },
            Conflict::HasRun => BootstrapError::LostData { id, data_dir },
            Conflict::WasAdded => {
                let flags = joining_flags(self.config, &membership.members);
                BootstrapError::MustJoin { data_dir, flags }
            }
            Conflict::OtherInitialState => {
                let difference = match (self.own.initial_state, membership.initial_state) {
                    (Some(initial_state::EMPTY), _) => {
                        "was restored from a snapshot, and this member was not"
                    }
                    (_, Some(initial_state::EMPTY)) => {
                        "was not restored from a snapshot, and this member was"
                    }
                    _ => "was restored from another snapshot, or with another --bump-revision",
                };
                BootstrapError::OtherInitialState { url, difference }
            }
            _ => BootstrapError::OtherCluster { url },
        }
    }

    fn has_other_initial_state(&self, membership: &Membership) -> bool {
        let states = self.own.initial_state.zip(membership.initial_state);
        membership.cluster == self.own.cluster && states.is_some_and(|(own, other)| own != other)
    }
}

fn identity(cluster: u64, member: u64) -> FirstStart {
    FirstStart { cluster, member, ..FirstStart::default() }
}

/// Queries the other initial members, before the member at `own_urls` bootstraps a cluster.
pub(super) async fn check_before_bootstrap(
    config: &MemberConfig,
    dialer: &Dialer,
    own_urls: &[String],
) -> Result<(), BootstrapError> {
    let cluster = cluster_id(initial_members(config).iter().map(|member| member.id));
    let member = Member::new(&config.name, own_urls.to_vec(), &config.token, None).id;
    let own = identity(cluster, member);

    for url in &other_urls(config) {
        let Ok(membership) = query_membership(dialer, url, PRECHECK_TIMEOUT).await else {
            continue;
        };

        let check = Check { config, dialer, own, own_urls, url };
        if let Verdict::Refuse(conflict) = check.decide(&membership).await {
            return Err(check.error(conflict, &membership));
        }
    }
    Ok(())
}

/// Queries all listed peers, before `member` joins `cluster`. Any of them may know that the member
/// has run before, even if the one that has named its ID does not.
pub(super) async fn check_before_join(
    config: &MemberConfig,
    dialer: &Dialer,
    cluster: u64,
    member: u64,
) -> Result<(), BootstrapError> {
    let own = identity(cluster, member);

    for url in &other_urls(config) {
        let Ok(membership) = query_membership(dialer, url, MEMBERS_TIMEOUT).await else {
            continue;
        };

        // The other conflicts concern a bootstrap.
        let check = Check { config, dialer, own, own_urls: &config.advertise_peer_urls, url };
        if decide(&check.situation(&membership)) == Verdict::Refuse(Conflict::HasRun) {
            return Err(check.error(Conflict::HasRun, &membership));
        }
    }
    Ok(())
}

/// Asks each peer, once it is reachable, whether this member has run before. This continues until a
/// leader has written to the log. The node ignores messages from a peer until that peer has
/// confirmed that this member is new, so a member that lost its disk cannot vote even if all
/// members start at once.
///
/// The peers are the members of the node's cluster, including any that join meanwhile. The flags
/// may list other servers.
pub(crate) fn spawn_bootstrap_checks(core: &Rc<Core>, config: &Rc<MemberConfig>) {
    let core = Rc::clone(core);
    let config = Rc::clone(config);
    task::spawn_local(async move {
        let mut asked = BTreeSet::new();
        let reported = ReportedUrls::default();
        while core.with_node(|node| node.log_origin().is_some()) {
            let is_needed = core.with_node(Node::needs_bootstrap_check);
            for id in core.transport.peer_urls().into_keys() {
                if is_needed && asked.insert(id) {
                    let ask =
                        ask_peer(Rc::clone(&core), Rc::clone(&config), id, Rc::clone(&reported));
                    task::spawn_local(ask);
                }
            }
            time::sleep(RETRY_DELAY).await;
        }
    });
}

/// The members' URLs according to the peers that have responded. The local log may be outdated.
type ReportedUrls = Rc<RefCell<BTreeMap<u64, BTreeSet<String>>>>;

/// Asks one peer whether this member has run before, until the peer's response settles the check or
/// the check is no longer needed.
async fn ask_peer(core: Rc<Core>, config: Rc<MemberConfig>, peer: u64, reported: ReportedUrls) {
    let transport = &core.transport;
    let dialer = &transport.dialer;

    for attempt in 0_usize.. {
        let Some(origin) = core.with_node(Node::log_origin) else { return };

        // The attempts go through all URLs that are known for the peer.
        let mut urls = transport.peer_urls().remove(&peer).unwrap_or_default();
        urls.extend(reported.borrow().get(&peer).into_iter().flatten().cloned());
        let Some(url) = urls.iter().nth(attempt % urls.len().max(1)) else { return };

        let Ok(membership) = query_membership(dialer, url, MEMBERS_TIMEOUT).await else {
            time::sleep(RETRY_DELAY).await;
            continue;
        };

        let mut own = identity(transport.cluster_id(), transport.id());
        own.has_log = true;
        own.is_restored = origin == LogOrigin::Restore;
        own.initial_state = core.membership.initial_state.get();

        let own_urls = &config.advertise_peer_urls;
        let check = Check { config: &config, dialer, own, own_urls, url };

        match check.decide(&membership).await {
            Verdict::Serve => {
                for member in membership.members {
                    reported.borrow_mut().entry(member.id).or_default().extend(member.peer_urls);
                }
                return core.enqueue(NodeInput::BootstrapConfirmed { peer });
            }
            Verdict::Refuse(conflict) => {
                sometimes!("a peer rejects the bootstrap of a member that has a log");
                let reason = check.error(conflict, &membership).to_string();
                return core.enqueue(NodeInput::BootstrapRejected { reason });
            }
            _ if check.has_other_initial_state(&membership) => {
                let error = check.error(Conflict::OtherInitialState, &membership);
                transport.encounters.record(transport.cluster_id(), Some(url.clone()));
                // The peer ID is 0, because only the peer's URL is known here.
                transport.log_drop(&core.log, 0, &error.to_string());

                time::sleep(MEMBERS_TIMEOUT).await;
            }
            _ => time::sleep(RETRY_DELAY).await,
        }
    }
}
