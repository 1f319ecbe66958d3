//! What a route serves. A listener handles these values, and gets them only from the table.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extension {
    Scrub,
    Top,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusPage {
    Version,
    Health,
    Live,
    Ready,
    Metrics,
    Advice,
    Init,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DebugPage {
    Variables,
    Requests,
    Events,
    Index,
    CommandLine,
    Symbol,
    Trace,
    CpuProfile,
    InstantProfile,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerPage {
    Version,
    Members,
    Probe,
    Downgrade,
    Stream,
    Hash,
    TimeToLive,
    Promote,
    Message,
    Database,
    Renewal,
    SegmentsState,
    Segments,
    Repair,
    Join,
    Salt,
    Query,
    Itself,
    Confirm,
    AuthCheck,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProxyPage {
    ClusterMetrics,
    ClusterHealth,
    Metrics,
    Health,
    CpuProfile,
}
