//! The errors of servers and clients.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use norn_replica::Difference;
use norn_replica::member::{DecodeError, EncodeError, Refusal};

/// Why a server has not started, or has stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// [`Server::open`](crate::Server::open) has found no member.
    #[error(
        "{}: there is no member here. Check the path and the mount. A member that has lost its \
         files must join its group again",
        .0.display()
    )]
    NoMember(PathBuf),
    /// The member's files or a backup cannot be used, or the member has had to leave its group.
    #[error("{}: {source}", dir.display())]
    Member {
        /// The member's directory.
        dir: PathBuf,
        /// The cause.
        source: norn_replica::Error,
    },
    /// The directory cannot be created or locked, or a backup cannot be read.
    #[error("{}: {source}", dir.display())]
    Directory {
        /// The member's directory.
        dir: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another server uses the directory.
    #[error("{}: another server is using this directory", .0.display())]
    Locked(PathBuf),
    /// An address has the wrong form.
    #[error("{0:?} is not an address of the form HOST:PORT")]
    Address(String),
    /// The member's address names no host.
    #[error(
        "the other members cannot connect to {0}. Pass this host's address, and listen on that one"
    )]
    WildcardAddress(String),
    /// The directory belongs to a member with another address.
    #[error(
        "{}: this is the directory of the member at {stored}, not at {given}. While its group \
         has a majority, join with an empty directory, and remove the old address. If all addresses \
         have changed, recover a new group from the most recent directory",
        dir.display()
    )]
    OtherAddress {
        /// The directory.
        dir: PathBuf,
        /// The address of its member.
        stored: String,
        /// The address in the configuration.
        given: String,
    },
    /// The heartbeat interval is out of range.
    #[error("the heartbeat interval must be between {min:?} and {max:?}")]
    Heartbeat {
        /// The shortest interval.
        min: Duration,
        /// The longest interval.
        max: Duration,
    },
    /// The server cannot listen.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address to listen on.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// The member would be open to everybody on its network.
    #[error(
        "without TLS, whoever reaches {0} could read and change the state. Call Config::tls, listen \
         on loopback, or call Config::insecure_without_tls"
    )]
    Unprotected(std::net::SocketAddr),
    /// The directory's group was not created with the name in the configuration.
    #[error(
        "{}: this member's group was not created with the name {name:?}. Check the path and the name",
        dir.display()
    )]
    OtherName {
        /// The directory.
        dir: PathBuf,
        /// The name in the configuration.
        name: String,
    },
    /// A group exists already, so this member must not begin another one.
    #[error(
        "the member at {0} belongs to a group already. Join that group with an empty directory, \
         instead of creating another"
    )]
    GroupExists(String),
    /// A recovery would begin a second group beside one that serves.
    #[error(
        "the group at {0} has a majority, so nothing is recovered. Join it with an empty directory, \
         or stop all its members first"
    )]
    GroupServes(String),
    /// A recovery would lose writes that a running member has.
    #[error(
        "the member at {0} has later entries than this source. Stop it, and recover from its directory"
    )]
    NewerSurvivor(String),
    /// A recovery would change what has happened.
    #[error(
        "{}: this program does not arrive at what the group had: {difference}. Use the group's \
         program or another source, or call Config::accept_other_results",
        path.display()
    )]
    OtherResults {
        /// The backup or the directory.
        path: PathBuf,
        /// The first sign of it.
        difference: Difference,
    },
    /// An earlier run has stopped with [`ServerError::GroupExists`].
    #[error(
        "{}: this group was created at the address of another group's member. Join that group with \
         an empty directory. To keep both, remove the address from that group, and delete this file",
        .0.display()
    )]
    Conflict(PathBuf),
    /// A peer responds, but not so that this member can tell whether it belongs to a group.
    #[error("no group is created, because {address} may belong to one: {source}")]
    UnknownPeer {
        /// The peer.
        address: String,
        /// The cause.
        source: ConnectionError,
    },
    /// The group has admitted this member, and has then lost its majority.
    #[error(
        "the group has admitted this member, but has stopped responding. Start its other members, \
         and open this one again: {0}"
    )]
    JoinStalled(CallError),
    /// The group has not admitted this member. Its directory is still empty.
    #[error("cannot join the group: {0}")]
    Join(CallError),
    /// The group has admitted this member, but its leader does not reach it.
    #[error(
        "the group has admitted this member, but no leader has connected to {0}. If the address is \
         right, open the member again. Otherwise remove it, and join with an empty directory"
    )]
    NotReached(String),
    /// The service has panicked, in `apply` or while it was serialized.
    #[error("the member has stopped: {0}")]
    Panic(tokio::task::JoinError),
}

/// Why a request has no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// A command or a change of the members may have taken effect, or may still do so.
    #[error("no result within {timeout:?}, so the request may or may not take effect: {last}")]
    Timeout {
        /// The client's timeout.
        timeout: Duration,
        /// What has happened at the last attempt.
        last: Box<CallError>,
    },
    /// No majority was reached in time. No command was sent.
    #[error("no result within {timeout:?}: {last}")]
    Unavailable {
        /// The client's timeout.
        timeout: Duration,
        /// What has happened at the last attempt.
        last: Box<CallError>,
    },
    /// A member has refused the request, for a reason that says whether it was executed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No member could be talked to. A command may have taken effect at an earlier attempt.
    #[error("{address}: {source}")]
    Connection {
        /// The last member that was tried.
        address: String,
        /// The cause.
        source: ConnectionError,
    },
    /// The client's addresses lead to several groups, or to one that has few of them.
    #[error(
        "cannot tell which group is meant: {0}. If it is this one, restart that member with your \
         list, or give its address alone"
    )]
    UnknownGroup(String),
    /// The client has no address to connect to.
    #[error("no member's address was given")]
    NoAddress,
    /// The server of this handle has stopped. A command may have taken effect.
    #[error("this member has stopped")]
    Stopped,
    /// A backup cannot be written. An earlier one is unchanged.
    #[error("{}: {source}", file.display())]
    File {
        /// The backup.
        file: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The request was not sent.
    #[error("cannot encode the request: {0}")]
    Encode(#[from] EncodeError),
    /// A command has taken effect nevertheless.
    #[error("cannot decode the result: {0}. Does the member run another version of the program?")]
    Decode(#[from] DecodeError),
}

/// Why a connection has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// The socket has failed.
    #[error(transparent)]
    Io(io::Error),
    /// The address has the wrong form.
    #[error("this is not an address of the form HOST:PORT")]
    Address,
    /// One side has rejected the other's certificate, or does not use TLS.
    #[error(
        "TLS has failed: {}. Both sides need a certificate of the same CA, and a member's must name its host",
        explain(.0)
    )]
    Tls(rustls::Error),
    /// The other side has sent bytes that are no frame of this protocol.
    #[error(
        "the data is damaged, or not of this protocol. Check the port, and that both sides use TLS or neither"
    )]
    BadFrame,
    /// The other side has closed the connection.
    #[error("the connection was closed")]
    Closed,
    /// The other side has not responded in time.
    #[error("there is no response")]
    Silent,
    /// The member is not in the group that was expected.
    #[error("the member belongs to another group")]
    OtherGroup,
    /// The other member runs Norn 0.6.0, whose log this release cannot share.
    #[error("the member at {0} runs Norn 0.6.0. Restart it with this release")]
    EarlierRelease(String),
    /// Another member of the group has the address now.
    #[error("a new member has this address")]
    OtherMember,
    /// The other side claims to be the member at this address, but has a client's certificate.
    #[error("the certificate of the member at {0} must name that host, and be valid for servers")]
    NoMemberCertificate(String),
}

impl ConnectionError {
    /// Whether another attempt at the same address would fail in the same way.
    pub(crate) fn is_permanent(&self) -> bool {
        use ConnectionError::*;

        matches!(
            self,
            Address | Tls(_) | BadFrame | OtherGroup | EarlierRelease(_) | NoMemberCertificate(_)
        )
    }
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> ConnectionError {
        match error.downcast::<rustls::Error>() {
            Ok(tls) => ConnectionError::Tls(tls),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => ConnectionError::Closed,
            Err(error) => ConnectionError::Io(error),
        }
    }
}

/// An error of TLS in words. rustls shows some of its verifier's only by their names.
pub(crate) fn explain(error: &rustls::Error) -> String {
    const REMEDIES: [(&str, &str); 3] = [
        (
            "UnsupportedCertVersion",
            "a certificate has version 1. Issue it with an extension, such as extendedKeyUsage=clientAuth",
        ),
        (
            "CaUsedAsEndEntity",
            "a certificate is that of a CA, as a self-signed one usually is. Issue one with \
             basicConstraints=CA:FALSE for each member and client",
        ),
        (
            "UnsupportedCriticalExtension",
            "a certificate has an unusual critical extension. Issue it without",
        ),
    ];

    let text = error.to_string();
    let remedy = REMEDIES.iter().find(|(name, _)| text.contains(name));
    remedy.map_or(text, |(_, remedy)| (*remedy).to_owned())
}

/// A certificate or a key cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", file.display())]
pub struct TlsError {
    pub(crate) file: PathBuf,
    pub(crate) source: Box<dyn std::error::Error + Send + Sync>,
}
