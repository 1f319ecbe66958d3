//! Operations of other groups, through `grpc-proxy` and through `gateway`.

use std::time::Duration;

use super::watches::{self, SHARED_KEY, Spread};
use super::{kv, leases, members};
use crate::wide::row::Group;
use crate::wide::trial::Setup;

/// Long enough to include work that a proxy does every five seconds.
const IDLE_TIME: Duration = Duration::from_millis(5_200);

pub(super) fn groups() -> Vec<Group> {
    let calls = vec![
        kv::put(),
        kv::conditional_put(),
        kv::gets("get", false),
        kv::gets("cached get", true),
        kv::list(),
        leases::renew(100),
    ];

    let many = Spread::OwnStreams(200);
    let watches = vec![
        watches::create(many),
        watches::idle(many, IDLE_TIME),
        watches::own_events(many),
        watches::fan_out("fan-out", many, SHARED_KEY, false),
        watches::close(many),
    ];

    let forwarded = vec![
        kv::gets("get", false),
        members::connect(),
        kv::list(),
        kv::large_put(),
        kv::large_get(),
    ];

    vec![
        Group::new("grpc-proxy", Setup::GrpcProxy, calls),
        Group::new("grpc-proxy watches", Setup::GrpcProxy, watches),
        Group::new("TCP gateway", Setup::TcpGateway, forwarded),
    ]
}
