//! What the tests of several topics share.

pub(crate) mod disk_faults;
pub(crate) mod load;
pub(crate) mod peer_relay;
pub(crate) mod skips;
