//! Flow-control windows (RFC, section 5.2).

use crate::reason::Reason;

/// Size of each window at the start of a connection (RFC, section 6.9.2).
pub(crate) const INITIAL_BYTES: u32 = 65_535;
/// Maximum size of a window (RFC, section 6.9.1).
pub(crate) const BYTES_MAX: u32 = (1 << 31) - 1;

/// A receive window: how many bytes the client may still send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecvWindow {
    size: u32,
    available: u32,
    /// Bytes that were consumed but not yet announced in a WINDOW_UPDATE.
    released: u32,
    /// Bytes that were released before they are consumed.
    ahead: u32,
}

impl RecvWindow {
    /// Creates a window of `size` bytes. Panics above [`BYTES_MAX`].
    pub(crate) fn new(size: u32) -> RecvWindow {
        assert!(size <= BYTES_MAX, "a window of {size} bytes");
        RecvWindow { size, available: size, released: 0, ahead: 0 }
    }

    /// # Errors
    /// The client has exceeded the window.
    pub(crate) fn receive(&mut self, bytes: u32) -> Result<(), Reason> {
        self.available = self.available.checked_sub(bytes).ok_or(Reason::FlowControlError)?;
        Ok(())
    }

    /// Releases consumed bytes. Returns the increment for a WINDOW_UPDATE, but only once half of
    /// the window is released, because each update costs as much as a small response.
    pub(crate) fn release(&mut self, bytes: u32) -> Option<u32> {
        self.release_from(bytes, self.size / 2)
    }

    /// Like [`release`](Self::release), with an update once `threshold` bytes are released.
    pub(crate) fn release_from(&mut self, bytes: u32, threshold: u32) -> Option<u32> {
        let covered = bytes.min(self.ahead);
        self.ahead -= covered;
        self.released += bytes - covered;
        assert!(
            self.available + self.released <= self.size + self.ahead,
            "{} bytes released and {} available exceed the window of {}",
            self.released,
            self.available,
            self.size
        );

        if self.released < threshold {
            return None;
        }
        self.available += self.released;
        Some(std::mem::take(&mut self.released))
    }

    /// Releases the next `bytes` now, instead of when they are consumed.
    pub(crate) fn release_ahead(&mut self, bytes: u32, threshold: u32) -> Option<u32> {
        // The other half is left for the window to grow.
        let bytes = bytes.min((BYTES_MAX / 2).saturating_sub(self.size + self.ahead));
        self.ahead += bytes;
        self.released += bytes;
        self.release_from(0, threshold)
    }

    /// Bytes that were released ahead, and are not consumed yet.
    pub(crate) fn ahead(&self) -> usize {
        self.ahead as usize
    }

    /// Enlarges the window. The caller tells the client.
    pub(crate) fn grow(&mut self, bytes: u32) {
        self.size += bytes;
        self.available += bytes;
    }
}

/// A send window: how many bytes we may still send. It becomes negative if the client lowers its
/// initial window size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendWindow(i64);

impl SendWindow {
    /// Creates a window of `size` bytes.
    pub(crate) fn new(size: u32) -> SendWindow {
        SendWindow(i64::from(size))
    }

    /// Bytes that may be sent now.
    pub(crate) fn available(self) -> usize {
        usize::try_from(self.0).unwrap_or(0)
    }

    /// Consumes `bytes` of the window. Panics if they are not available.
    pub(crate) fn consume(&mut self, bytes: usize) {
        assert!(bytes <= self.available(), "{bytes} bytes exceed the send window of {}", self.0);
        self.0 -= bytes as i64;
    }

    /// # Errors
    /// The window would be larger than the RFC allows.
    pub(crate) fn grow(&mut self, bytes: i64) -> Result<(), Reason> {
        self.0 += bytes;
        if self.0 <= i64::from(BYTES_MAX) { Ok(()) } else { Err(Reason::FlowControlError) }
    }
}
