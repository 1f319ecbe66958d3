//! `--initial-root-password-file`: enables authentication before a member serves its first client.
//!
//! The member takes the steps that an operator would, as ordinary log entries. Each step is
//! idempotent and none changes a password, so all members may take them at once, and a crash may
//! interrupt them.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use aws_lc_rs::constant_time;
use futures_util::future::join_all;
use norn_node::{AuthCall, Error, Method, Node};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use crate::client_api::auth::passwords;
use crate::config::MemberConfig;
use crate::event_loop::Core;
use crate::membership::protocol::{self, Failure, Origin, Report, Sender};
use crate::membership::root_password::{
    self, FLAG, PasswordFileError, Problem, parse_password, read_text,
};
use crate::platform::runtime::{task, time};
use crate::senders;

/// The name of the user, and of its role.
const ROOT: &str = "root";
/// Delay before a failed step is retried. A step fails when the leader changes, so this is about a
/// heartbeat interval.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval at which a member asks again whether all members have the flag. The last member to get
/// the flag enables authentication at its start, so this matters only if several start at once.
const AGREEMENT_INTERVAL: Duration = Duration::from_secs(30);

/// Why a password is not accepted as the one that root is to get.
#[derive(Debug, thiserror::Error)]
pub(super) enum RootPasswordError {
    #[error("pass --user root, with the password in the member's --{FLAG}")]
    Wrong,
    #[error("the member's --{FLAG} is not a readable file with one line; correct it")]
    Unreadable,
}

/// Checks a password against the file, if the member has one. The error reveals nothing about it.
pub(super) fn check_root_password(
    config: &MemberConfig,
    given: &str,
) -> Result<(), RootPasswordError> {
    let password = root_password::read(config).map_err(|_| RootPasswordError::Unreadable)?;
    let Some(password) = password else { return Ok(()) };

    let compared = constant_time::verify_slices_are_equal(password.as_bytes(), given.as_bytes());
    compared.map_err(|_| RootPasswordError::Wrong)
}

/// Whether authentication is to be enabled, and is not enabled yet.
pub(super) fn is_due(core: &Core, config: &MemberConfig) -> bool {
    config.root_password_file().is_some() && !core.with_node(Node::is_auth_enabled)
}

/// Completes once this member has applied the entry that enables authentication, or at once
/// without the flag. The file is read only if authentication is not enabled yet.
///
/// The clients of a cluster that has data may have no passwords yet. One member's flag does not
/// lock them out: the member then serves, and enables authentication once all members agree.
pub(super) async fn enable(
    core: &Rc<Core>,
    config: &Rc<MemberConfig>,
) -> Result<(), PasswordFileError> {
    let Some(path) = config.root_password_file() else { return Ok(()) };
    if !is_due(core, config) {
        return Ok(());
    }

    let hashed = hash_password(core, path).await;
    let hashed = hashed.map_err(|problem| PasswordFileError { path: path.into(), problem })?;

    // An empty store is at revision 1.
    let has_data = core.with_node(|node| node.store().current() > 1);
    if !has_data || may_enable(core, config, Unknown::Agrees).await {
        propose(core, &hashed).await;
        return Ok(());
    }

    let core = Rc::clone(core);
    let config = Rc::clone(config);
    task::spawn_local(async move {
        while is_due(&core, &config) {
            time::sleep(AGREEMENT_INTERVAL).await;

            if is_due(&core, &config) && may_enable(&core, &config, Unknown::Objects).await {
                propose(&core, &hashed).await;
                return;
            }
        }
    });
    Ok(())
}

/// How a peer is counted if it does not report whether it has the flag.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unknown {
    /// It counts as having the flag. This applies at the start, so that a member that is down does
    /// not leave the cluster without authentication.
    Agrees,
    /// It counts as lacking the flag. This applies once a member was found to lack it, so that an
    /// outage of that member does not enable authentication.
    Objects,
}

/// Whether all other members agree, and none would be cut off.
async fn may_enable(core: &Core, config: &MemberConfig, unknown: Unknown) -> bool {
    if let Err(refusal) = senders::auth_check::check_cluster(core).await {
        core.log.warn("authentication stays off", &[("error", (&refusal.to_string()).into())]);
        return false;
    }

    do_peers_agree(core, config, unknown).await
}

/// Whether all other members have the flag. A member that runs etcd lacks it, and `unknown` says
/// how a member counts that does not tell. Logs the members that count as lacking the flag.
async fn do_peers_agree(core: &Core, config: &MemberConfig, unknown: Unknown) -> bool {
    let id = core.transport.id();
    let origin = Origin::of_cluster(core.transport.cluster_id());

    let members = core.with_node(|node| node.members().clone());
    let objections = members.iter().filter(|member| member.id != id).map(async |member| {
        let dialer = &core.transport.dialer;
        let sender = Sender { id, claims: false };

        let response =
            protocol::query(dialer, config, &member.peer_urls, sender, Some(&origin)).await;
        let has_flag = match response {
            Ok(Report { details, .. }) => details.enables_auth,
            Err(error) if error.failure == Failure::Etcd => false,
            _ => unknown == Unknown::Agrees,
        };
        if has_flag { None } else { Some(member.name.clone()) }
    });

    let names: Vec<String> = join_all(objections).await.into_iter().flatten().collect();
    if !names.is_empty() {
        let text = format!("authentication stays off until all members have --{FLAG}");
        core.log.warn(&text, &[("members-without-it", (&names.join(",")).into())]);
    }
    names.is_empty()
}

/// Retries the steps until authentication is enabled.
async fn propose(core: &Core, hashed: &str) {
    let is_done = || core.with_node(Node::is_auth_enabled);

    let mut last_error = None;
    while !is_done() {
        let Err(error) = take_steps(core, hashed).await else { continue };
        if !is_done() && last_error.as_ref() != Some(&error) {
            let text = "cannot enable authentication yet, and serves no client until then";
            core.log.warn(text, &[("error", (&error.to_string()).into())]);
        }
        last_error = Some(error);
        time::sleep(RETRY_DELAY).await;
    }
}

/// Reads the password from its file, warns of likely mistakes in it, and returns its hash.
async fn hash_password(core: &Rc<Core>, path: &Path) -> Result<String, Problem> {
    let text = read_text(path)?;
    let password = parse_password(&text).map_err(Problem::Malformed)?;

    // The file never changes an existing user, so a surprising password must be reported at the
    // first start.
    let warn = |message| core.log.warn(message, &[("path", (&path.display().to_string()).into())]);
    if !text.starts_with(password) {
        warn("the byte order mark of the root password file is not part of the password");
    }
    if password.trim() != password {
        warn("the root password begins or ends with white space, which is part of it");
    }

    passwords::hash(core, password.to_owned()).await.map_err(Problem::Hash)
}

/// Adds the user and the role `root`, and enables authentication.
async fn take_steps(core: &Core, hashed_password: &str) -> Result<(), Error> {
    let name = ROOT.to_owned();
    let hashed_password = hashed_password.to_owned();
    let user = pb::AuthUserAddRequest { name: name.clone(), hashed_password, ..Default::default() };
    let role = pb::AuthRoleAddRequest { name: name.clone() };
    let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name };

    for (call, request) in [
        (AuthCall::UserAdd, user.encode_to_vec()),
        (AuthCall::RoleAdd, role.encode_to_vec()),
        (AuthCall::UserGrantRole, grant.encode_to_vec()),
        (AuthCall::Enable, Vec::new()),
    ] {
        match core.call(Method::Auth(call), request.into()).await {
            Ok(_) | Err(Error::UserAlreadyExist | Error::RoleAlreadyExist) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
