//! Why a member must not start or cannot join its cluster. The messages begin with etcd's, and go
//! on with advice for the operator.

use std::path::PathBuf;

use norn_membership::Advice;
use norn_node::SERVER_VERSION;
use norn_storage::REMEDY;

const INCOMPATIBLE: &str = "incompatible with current running cluster";

/// The flags or the other members rule out a start. `advertised` is
/// `--initial-advertise-peer-urls`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BootstrapError {
    #[error(
        "couldn't find local name \"{name}\" in the initial cluster configuration: \
         --initial-cluster needs an entry {name}={}, or --name one of its names",
        .advertised.join(",")
    )]
    NameNotListed { name: String, advertised: Vec<String> },
    #[error(
        "--initial-cluster has {name}={url} but missing from --initial-advertise-peer-urls={} \
         ({url} is not advertised)",
        .advertised.join(",")
    )]
    UrlNotAdvertised { name: String, url: String, advertised: Vec<String> },
    #[error(
        "--initial-advertise-peer-urls has {url} but missing from \
         --initial-cluster={initial_cluster}"
    )]
    UrlNotListed { url: String, initial_cluster: String },
    #[error(
        "member exists with identical ID {id:x}: two names in --initial-cluster have the same \
         URLs"
    )]
    DuplicateId { id: u64 },
    #[error(
        "{data_dir} is a rehearsal, whose data any local user could read at the default address. \
         Start it with the command that nornutl recover has printed, or set --listen-client-urls"
    )]
    OpenRehearsal { data_dir: PathBuf },
    /// The member has lost its data, and must not continue under its old ID.
    #[error(
        "member {id:x} has already been bootstrapped, and its data is not in {data_dir}: it has \
         lost the votes and acknowledgements that it gave to the others. Start it with its data. \
         Otherwise {REMEDY}"
    )]
    LostData { id: u64, data_dir: PathBuf },
    /// The member was added to a running cluster, but is configured to bootstrap a new one.
    #[error(
        "the cluster is already running and this member was added to it: it must join that \
         cluster, not bootstrap a new one. Start it with an empty data directory \
         (--data-dir={data_dir} now) and {flags}"
    )]
    MustJoin { data_dir: PathBuf, flags: String },
    /// A longer list, or members that have lost their data, would start a second cluster.
    #[error(
        "--initial-cluster lists {url}, which already belongs to a cluster, so this member must \
         not bootstrap another. To join that cluster, set --initial-cluster-state=auto on all \
         members, or run nornctl member add or member replace. To discard it, stop its members, \
         or choose a new --initial-cluster-token"
    )]
    OtherCluster { url: String },
    /// The member was restored, and its cluster ID is also that of a member with other data.
    #[error(
        "member {id:x} has already been bootstrapped, according to the member at {url}, which has \
         the same cluster ID but was not restored with it. To restore the cluster, stop all its \
         members, and restore each with a new --initial-cluster-token. To repair only this \
         member, replace it (nornctl member replace {id:x})"
    )]
    Survivor { id: u64, url: String },
    #[error(
        "the data directory {data_dir} belongs to member {owner_id:x} ({owner_name}), but \
         --initial-advertise-peer-urls={} is member {id:x} ({name}): two members with one \
         identity would lose data. Start this member with its own directory (--data-dir). \
         Otherwise {REMEDY}",
        .advertised.join(",")
    )]
    ForeignDirectory {
        data_dir: PathBuf,
        owner_id: u64,
        owner_name: String,
        advertised: Vec<String>,
        id: u64,
        name: String,
    },
    #[error(
        "the data directory {data_dir} belongs to member {owner_id:x} ({owner_name}), which has \
         other URLs: two members with one identity would lose data. Start this member with its own \
         directory (--data-dir). Otherwise {REMEDY}"
    )]
    ClonedDirectory { data_dir: PathBuf, owner_id: u64, owner_name: String },
    /// All hosts have new names. The fields of the command are quoted for a shell.
    #[error(
        "the data directory belongs to {owner_name}, and --initial-cluster has no member of its \
         cluster. If all hosts were renamed, stop all members, and run this on one of them, with \
         copies of the others' data directories as further arguments: `nornutl recover {data_dir} \
         --data-dir {data_dir} --name {name} --initial-advertise-peer-urls {urls}`"
    )]
    Renamed { owner_name: String, data_dir: String, name: String, urls: String },
    /// The logs have the same IDs and first entries, but begin with different data.
    #[error(
        "the member at {url} {difference}, so they would serve different data. Stop all members, \
         move the directory member/ of each aside, and restore each from the same snapshot with \
         the same options. Or restore one as a cluster of its own, and add the others"
    )]
    OtherInitialState { url: String, difference: &'static str },
    /// The member has stopped for good at an earlier start.
    #[error("{0}")]
    Stopped(Box<Advice>),
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs. With --initial-cluster-state=existing one of the other members in \
         --initial-cluster must be running. To bootstrap a new cluster, use \
         --initial-cluster-state=new{}",
        causes.iter().flat_map(|cause| [". ", cause]).collect::<String>()
    )]
    ClusterUnreachable { causes: Vec<String> },
    #[error(
        "error validating peerURLs {{ClusterID:{cluster_id:x}}}: member count is unequal. {hint}"
    )]
    MemberCount { cluster_id: u64, hint: String },
    #[error(
        "error validating peerURLs {{ClusterID:{cluster_id:x}}}: PeerURLs: no match found for \
         existing member ({id:x}, {urls:?}). {hint}"
    )]
    MemberNotListed { cluster_id: u64, id: u64, urls: Vec<String>, hint: String },
    #[error("could not find local member {name} in the cluster. {hint}")]
    NotAMember { name: String, hint: String },
    #[error(
        "{INCOMPATIBLE}: a downgrade is in progress. Wait for it to finish, or cancel it with \
         `nornctl downgrade cancel`"
    )]
    Downgrading,
    #[error(
        "{INCOMPATIBLE}: its version is {version}, this program's is {SERVER_VERSION}. Use a \
         newer binary"
    )]
    NewerCluster { version: String },
    #[error("{INCOMPATIBLE}: {url}/version does not report an etcd version")]
    UnknownVersion { url: String },
    #[error(
        "{INCOMPATIBLE}: no other member reported its version ({}). At least one must be running",
        .urls.join(", ")
    )]
    NoVersion { urls: Vec<String> },
}
