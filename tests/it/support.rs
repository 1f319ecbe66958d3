//! What the tests of several topics share.

pub mod disk_faults;
pub mod load;
pub mod peer_relay;
pub mod skips;
