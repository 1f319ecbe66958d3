//! The many correct ways in which a client may use a connection.

use norn_harness::rng::Rng;

use crate::cluster_tier::state::State;

/// Latency up to which a window of a few hundred bytes still carries the workloads.
const TINY_WINDOW_LATENCY_US: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Grpc,
    Json,
    /// Watches use a WebSocket, and other calls JSON.
    WebSocket,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    pub(super) entry: Entry,
    /// The client's HTTP/2 settings.
    pub(super) stream_window: u32,
    pub(super) connection_window: u32,
    pub(super) frame_bytes_max: u32,
    pub(super) header_table_bytes: u32,
    /// Whether every call uses gzip, as after that option of a client's connection.
    pub(super) compresses_all: bool,
    /// Whether calls differ from each other, by this seed.
    pub(super) varies_calls: bool,
    pub(super) seed: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallStyle {
    pub is_compressed: bool,
    pub requires_leader: bool,
    /// Length of a header that the server ignores. A long one needs CONTINUATION frames.
    pub metadata_bytes: usize,
    /// Number of parts in which each request is sent, beyond one.
    pub splits: usize,
    /// Whether the client pauses between the parts, so that they arrive separately.
    pub pauses: bool,
    /// Selects among equivalent encodings.
    pub variant: u64,
}

impl Style {
    pub(crate) const PLAIN: Style = Style {
        entry: Entry::Grpc,
        stream_window: 65_535,
        connection_window: 65_535,
        frame_bytes_max: 16 << 10,
        header_table_bytes: 4_096,
        compresses_all: false,
        varies_calls: false,
        seed: 0,
    };
    pub(crate) const GZIP: Style = Style { compresses_all: true, ..Style::PLAIN };
    pub(crate) const JSON: Style = Style { entry: Entry::Json, ..Style::PLAIN };

    /// Draws the style of a connection to a machine.
    pub(crate) fn draw(state: &State, host: usize) -> Style {
        let options = &state.options;
        let mut rng = state.styles.borrow_mut();
        // The gateway rejects certificates that name a user, and these clients offer only HTTP/2.
        let has_gateway = !options.setting.has_tls && state.proxy.get() != Some(host);
        let small = if options.latency_us <= TINY_WINDOW_LATENCY_US { 500 } else { 16_000 };
        Style {
            entry: match rng.below(8) {
                0 if has_gateway => Entry::Json,
                1 if has_gateway => Entry::WebSocket,
                _ => Entry::Grpc,
            },
            stream_window: *rng.pick(&[small, 65_535, 4 << 20]),
            connection_window: *rng.pick(&[65_535, 4 << 20]),
            frame_bytes_max: *rng.pick(&[16 << 10, 1 << 20]),
            header_table_bytes: *rng.pick(&[4_096, 4_096, 64, 0]),
            compresses_all: rng.chance_permille(100),
            varies_calls: rng.chance_permille(500),
            seed: rng.next(),
        }
    }

    pub(crate) fn is_grpc(&self) -> bool {
        self.entry == Entry::Grpc
    }

    /// For calls that the JSON gateway does not have, and for concurrent calls.
    pub(crate) fn over_grpc(self) -> Style {
        Style { entry: Entry::Grpc, ..self }
    }

    pub(super) fn draw_call(&self, rng: &mut Rng) -> CallStyle {
        if !self.varies_calls {
            return CallStyle { is_compressed: self.compresses_all, ..CallStyle::default() };
        }
        CallStyle {
            is_compressed: rng.chance_permille(30) || self.compresses_all,
            requires_leader: rng.chance_permille(300),
            metadata_bytes: match rng.below(100) {
                0 => 30_000,
                1..20 => rng.below(1_000) as usize,
                _ => 0,
            },
            splits: *rng.pick(&[0, 0, 1, 4]),
            pauses: rng.chance_permille(200),
            variant: rng.next(),
        }
    }
}

impl CallStyle {
    /// Divides a request, also inside its length prefix.
    pub(super) fn split(&self, mut whole: bytes::Bytes) -> Vec<bytes::Bytes> {
        let mut rng = Rng::new(self.variant);
        let mut parts: Vec<_> = (0..self.splits)
            .map(|_| whole.split_to(rng.below(whole.len() as u64 / 2 + 1) as usize))
            .collect();
        parts.retain(|part| !part.is_empty());
        parts.push(whole);
        parts
    }

    pub(super) async fn pause_between_parts(&self) {
        if self.pauses {
            madsim::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    /// A header's value, of all printable characters but the space.
    pub(super) fn metadata(&self) -> Option<String> {
        let mut rng = Rng::new(self.variant);
        let text = (0..self.metadata_bytes).map(|_| char::from(rng.between(33, 126) as u8));
        (self.metadata_bytes > 0).then(|| text.collect())
    }
}
