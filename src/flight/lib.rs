//! The flight recorder: it records everything that a member receives, in order, so that its run can
//! be replayed.
//!
//! A node is a state machine that knows no clock, no disk and no network. So its files at the
//! start, and the time and the inputs of every turn from then on, are enough to run the same member
//! once more, with the same mistakes. `norn-sim flight` does that.
//!
//! ```text
//!   DIR/n1/000001/         one life of the process, of the member n1
//!     state/member/...     the data directory as it was found
//!     received/...         databases that other members sent
//!     000001.flight        the settings, and turn after turn; in several files
//! ```
//!
//! A recording with digests in the place of keys and values cannot be replayed. So it also has what
//! the member did, which can be shown.

mod base;
mod digests;
mod files;
mod frames;
mod life;
mod recorder;
mod turn;

pub use base::{Directory, HEAD_BYTES};
pub use files::Options;
pub use life::{Begin, Event, Life, Part, Turns, lives, members};
pub use norn_words::Damage;
pub use recorder::{Mirror, Recorder};
pub use turn::{Course, Given, Standing, Witness};

/// Version of the format. A recording in another version needs the build that made it.
pub const VERSION: u32 = 2;
