//! The ways in which a member starts. Only one that is opened goes on under an ID that was in use.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use norn_replica::member::greetings::{group_id, has_name};
use norn_replica::member::{
    self, Change, Identity, Member, Peer, Program, Saved, Settings, Status,
};
use norn_replica::{NodeId, Service};
use tokio::net::TcpListener;

use super::disk::{CONFLICT_FILE, LockedDir, ThreadedDisk};
use super::event_loop::{EventLoop, Handles};
use crate::client::Client;
use crate::config::{Config, Target, split_address};
use crate::error::ServerError;
use crate::saved;
use crate::threads::on_large_stack;
use crate::wire::{self, Hello};

const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);
/// The heartbeats within which a group that has a majority responds, even if it needs an election.
const MAJORITY_HEARTBEATS: u32 = 30;
/// Connections that wait to be accepted. Beyond them, one more takes a second longer to connect.
const BACKLOG: i32 = 4096;

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Mode {
    Create,
    Join,
    Open,
    OpenOrJoin,
    /// From this backup or directory.
    Recover(PathBuf),
}

/// Also returns whether the member has joined.
pub(super) async fn start<S: Service>(
    mut config: Config,
    mode: Mode,
) -> Result<(EventLoop, Handles, bool), ServerError> {
    config.validate()?;

    let program = Program::of::<S>();
    let saved = match &mode {
        Mode::Recover(source) => Some(read_source(&config, &program, source).await?),
        _ => None,
    };

    let checked = (config.clone(), mode.clone());
    let (mut locked, stored) = run_blocking(move || open_directory(&checked.0, &checked.1)).await?;
    let mode = match (stored, mode) {
        (Some(stored), _) => {
            config.address = stored;
            Mode::Open
        }
        (None, Mode::OpenOrJoin) => Mode::Join,
        (None, mode) => mode,
    };

    let last_entry = saved.as_ref().map_or((0, 0), |saved| (saved.term.0, saved.index.0));
    let listener = listen(&mut config).await?;
    let identity = tokio::select! {
        identity = new_identity::<S>(&config, &mode, last_entry) => identity?,
        never = turn_away(&listener) => match never {},
    };

    let mut settings = Settings::new(rand::random(), config.heartbeat);
    settings.snapshot_entries = config.snapshot_entries;
    if let Some(entries) = config.snapshot_entries {
        settings.replica.snapshot_entries = entries;
    }

    let dir = config.dir.clone();
    let (member, disk) = run_blocking(move || {
        let (files, now) = (&mut locked.files, Duration::ZERO);

        let member = match (identity, saved) {
            (Some(identity), Some(saved)) => saved
                .install(files, &identity, &settings, milliseconds_since_1970())
                .and_then(|()| Member::open(files, program, settings, now)),
            (Some(identity), None) => Member::create(files, program, &identity, settings, now),
            (None, _) => Member::open(files, program, settings, now),
        };

        Ok((member.map_err(|source| member_error(&dir, source))?, ThreadedDisk::new(locked)?))
    })
    .await?;

    let (event_loop, handles) = EventLoop::new(member, disk, listener, config);
    Ok((event_loop, handles, mode == Mode::Join))
}

async fn read_source(
    config: &Config,
    program: &Program,
    path: &Path,
) -> Result<Saved, ServerError> {
    let (program, source) = (program.clone(), path.to_owned());
    let saved = run_blocking(move || saved::read(&program, &source)).await?;

    match saved.difference.clone() {
        Some(difference) if !config.accepts_other_results => {
            return Err(ServerError::OtherResults { path: path.to_owned(), difference });
        }
        Some(difference) => tracing::warn!(%difference, "the recovered state is not the group's"),
        None => {}
    }

    tracing::warn!(
        source = %path.display(),
        term = saved.term.0,
        index = saved.index.0,
        "recovering a new group, which lacks every write after this entry"
    );
    Ok(saved)
}

/// A recovered group's first term. Two recoveries from one backup must not give the same tokens.
fn milliseconds_since_1970() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// Locks the directory, and checks that it suits the mode. Returns the address of its member.
fn open_directory(
    config: &Config,
    mode: &Mode,
) -> Result<(LockedDir, Option<String>), ServerError> {
    let Config { dir, address, .. } = config;

    // A mistyped path must not leave a directory behind.
    if *mode == Mode::Open && matches!(dir.try_exists(), Ok(false)) {
        return Err(ServerError::NoMember(dir.clone()));
    }

    let locked = LockedDir::open(dir)?;
    match (mode, member::check_is_empty(&locked.files)) {
        (Mode::Open, _) | (Mode::OpenOrJoin, Err(norn_replica::Error::MemberExists)) => {}
        (_, Ok(())) => return Ok((locked, None)),
        (_, Err(source)) => return Err(member_error(dir, source)),
    }

    let marker = dir.join(CONFLICT_FILE);
    if marker.exists() {
        return Err(ServerError::Conflict(marker));
    }

    let identity = Identity::read(&locked.files).map_err(|source| member_error(dir, source))?;
    if let Some(name) = config.group.clone().filter(|name| !has_name(identity.group.id, name)) {
        return Err(ServerError::OtherName { dir: dir.clone(), name });
    }

    let stored = identity.member.address;
    let with_any_port = split_address(&stored).map(|(host, _)| (host, 0));

    // A copy of the directory on another host would vote under the same ID.
    if stored != *address && split_address(address) != with_any_port {
        return Err(ServerError::OtherAddress { dir: dir.clone(), stored, given: address.clone() });
    }
    Ok((locked, Some(stored)))
}

/// Binds the socket. If the member's address has port 0, it gets the port that was chosen.
async fn listen(config: &mut Config) -> Result<TcpListener, ServerError> {
    let address = config.listen.map_or(config.address.clone(), |socket| socket.to_string());
    let failed = |source| ServerError::Listen { address: address.clone(), source };

    let listener = TcpListener::bind(&address).await.map_err(failed)?;
    let socket = listener.local_addr().map_err(failed)?;
    socket2::SockRef::from(&listener).listen(BACKLOG).map_err(failed)?;

    let is_protected = config.tls.is_some() || socket.ip().to_canonical().is_loopback();
    if !is_protected && !config.may_be_insecure {
        return Err(ServerError::Unprotected(socket));
    }

    if let Some(host) = config.address.strip_suffix(":0") {
        config.address = format!("{host}:{}", socket.port());
    }
    Ok(listener)
}

/// Closes connections while this is no member yet, so that the other side need not wait.
async fn turn_away(listener: &TcpListener) -> std::convert::Infallible {
    while listener.accept().await.is_ok() {}

    std::future::pending().await
}

/// `None` if the directory has the member's identity.
async fn new_identity<S: Service>(
    config: &Config,
    mode: &Mode,
    last_entry: (u64, u64),
) -> Result<Option<Identity>, ServerError> {
    // The highest IDs are reserved by Raft, and so is 0.
    let id = NodeId(rand::random_range(1..u64::MAX / 2));
    let member = Peer { id, address: config.address.clone() };

    match mode {
        Mode::Open => Ok(None),
        Mode::Create | Mode::Recover(_) => {
            // A first member that has lost its directory must not begin a second group.
            for peer in find_members(config).await? {
                if *mode == Mode::Create {
                    return Err(ServerError::GroupExists(peer));
                }
                check_is_superseded::<S>(config, peer, last_entry).await?;
            }

            let group = group_id(config.group.as_deref(), rand::random());
            Ok(Some(Identity::of_new_group(member, group)))
        }
        Mode::Join | Mode::OpenOrJoin => {
            let client = Client::<S>::remote(config.target()).with_timeout(ADMISSION_TIMEOUT);

            let group = client.change(Change::Join(member.clone())).await;
            Ok(Some(Identity { member, group: group.map_err(ServerError::Join)? }))
        }
    }
}

/// Refuses a recovery beside a peer that still serves, or that has more than the source.
async fn check_is_superseded<S: Service>(
    config: &Config,
    peer: String,
    (saved_term, saved_index): (u64, u64),
) -> Result<(), ServerError> {
    let target = Target { addresses: vec![peer.clone()], name: None, ..config.target() };
    let client = Client::<S>::remote(target).with_timeout(config.heartbeat * MAJORITY_HEARTBEATS);

    if client.members().await.is_ok() {
        return Err(ServerError::GroupServes(peer));
    }

    // A survivor with a lower term is behind, or belongs to an even earlier group.
    let is_ahead = |status: Status| status.term >= saved_term && status.committed > saved_index;
    if client.status().await.is_ok_and(is_ahead) {
        return Err(ServerError::NewerSurvivor(peer));
    }
    Ok(())
}

/// The peers that belong to any group.
async fn find_members(config: &Config) -> Result<Vec<String>, ServerError> {
    let peers = config.target().addresses;
    let greetings =
        peers.iter().map(|peer| wire::connect(peer, config.tls.as_ref(), &Hello::Client));
    let welcomes = join_all(greetings).await;

    let mut members = Vec::new();
    for (peer, welcome) in peers.iter().zip(welcomes) {
        match welcome {
            Ok(_) => members.push(peer.clone()),
            Err(source) if source.is_permanent() => {
                return Err(ServerError::UnknownPeer { address: peer.clone(), source });
            }
            Err(_) => {}
        }
    }
    Ok(members)
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ServerError> + Send + 'static,
) -> Result<T, ServerError> {
    tokio::spawn(on_large_stack(work)).await.map_err(ServerError::Panic)?
}

fn member_error(dir: &Path, source: norn_replica::Error) -> ServerError {
    match source {
        norn_replica::Error::NoMember => ServerError::NoMember(dir.to_owned()),
        source => ServerError::Member { dir: dir.to_owned(), source },
    }
}
