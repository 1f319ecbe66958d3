//! Requests on the peer port that give out keys and values. No permission is checked there.

use http::Extensions;

use super::{Field, Origin, Record};
use crate::connections::tls::TlsPeerIdentity;
use crate::connections::traffic::RemoteAddress;

pub(crate) struct PeerDownload {
    operation: &'static str,
    pub(crate) origin: Origin,
    /// The member that the sender claims to be.
    peer: Option<u64>,
}

impl PeerDownload {
    pub(crate) fn new(operation: &'static str, request: &Extensions, peer: Option<u64>) -> Self {
        let certificate = TlsPeerIdentity::common_name_of(request);
        let origin = Origin { address: RemoteAddress::of(request), certificate, rpc: None };
        PeerDownload { operation, origin, peer }
    }

    pub(crate) fn record(&self) -> Record {
        let fields: Vec<_> = self.peer.map(|id| ("peer", Field::Id(id))).into_iter().collect();
        Record {
            operation: self.operation,
            origin: self.origin.clone(),
            fields,
            ..Record::default()
        }
    }
}
