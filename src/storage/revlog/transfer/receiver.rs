//! Stores the segments of one request, which may continue an earlier one.
//!
//! The host does all the I/O, so the server and the simulator run the same steps.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use norn_knobs::sometimes;

use super::TransferPosition;
use crate::disk::FileName;

/// The request and the disk of a member that receives segments.
// A transfer stays on one thread, so its futures need not be `Send`.
#[allow(async_fn_in_trait)]
pub trait ReceiverHost {
    /// A failure of the request or the disk, or a refusal.
    type Error: From<TransferRefusal>;
    /// A segment that is open for writing.
    type File;

    /// The next bytes of the request: at least one, and at most `len_max`.
    async fn read_up_to(&mut self, len_max: u64) -> Result<Bytes, Self::Error>;

    /// Continues a CRC-32C over the first `len` bytes of a file. `None` if it is shorter or absent.
    async fn extend_checksum(
        &mut self,
        name: &FileName,
        len: u64,
        checksum: u32,
    ) -> Result<Option<u32>, Self::Error>;

    /// Opens a file for writing from `offset` on. Offset 0 creates or truncates it.
    fn open(&mut self, name: &FileName, offset: u64) -> Result<Self::File, Self::Error>;

    /// Writes the next bytes of a file.
    async fn write(&mut self, file: &mut Self::File, data: Bytes) -> Result<(), Self::Error>;

    /// Waits until the file's bytes are durable.
    async fn sync(&mut self, file: Self::File) -> Result<(), Self::Error>;

    /// Notes that the bytes before `offset` have arrived, and may be acknowledged.
    fn record_offset(&mut self, offset: u64);
}

/// Why a receiver cannot use the bytes that it has. The transfer must start again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransferRefusal {
    /// The files differ from the bytes that the request skips.
    PartLost {
        /// The number of those bytes.
        len: u64,
    },
    /// The segments differ from the checksum that follows them.
    DamagedInTransit,
}

impl fmt::Display for TransferRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PartLost { len } => {
                write!(f, "some of the first {len} bytes are lost or damaged")
            }
            Self::DamagedInTransit => f.write_str("the segments were damaged in transit"),
        }
    }
}

impl std::error::Error for TransferRefusal {}

/// Stores the segments from `start` on, and checks the trailer. `files` has their names and
/// lengths. On success all their bytes are durable, and the caller must sync their directory.
///
/// # Errors
/// The host's error, or a [`TransferRefusal`].
pub async fn receive_segments<H: ReceiverHost>(
    host: &mut H,
    files: &[(FileName, u64)],
    start: TransferPosition,
) -> Result<(), H::Error> {
    if start.offset > 0 {
        verify_part(host, files, start).await?;
    }

    let mut position = start;
    let mut file_start = 0;
    for (name, len) in files {
        let file_end = file_start + len;
        // A segment that ends at `start` gets no more bytes. But it is synced, because an earlier
        // process may have been killed before it did that.
        if position.offset <= file_end {
            sometimes!("a transfer resumes at the end of a segment", start.offset == file_end);
            store_segment(host, name, file_start..file_end, &mut position).await?;
        }
        file_start = file_end;
    }

    let expected = position.trailer();
    let mut trailer = Vec::new();
    while trailer.len() < expected.len() {
        let missing = expected.len() - trailer.len();
        trailer.extend(host.read_up_to(missing as u64).await?);
    }

    if trailer != expected {
        sometimes!("a snapshot's checksum differs at its receiver");
        return Err(TransferRefusal::DamagedInTransit.into());
    }
    Ok(())
}

/// Checks that the files have the bytes before `start`.
async fn verify_part<H: ReceiverHost>(
    host: &mut H,
    files: &[(FileName, u64)],
    start: TransferPosition,
) -> Result<(), H::Error> {
    let mut found = TransferPosition::default();

    for (name, len) in files {
        let len = (*len).min(start.offset - found.offset);
        if len == 0 {
            break;
        }

        let Some(checksum) = host.extend_checksum(name, len, found.checksum).await? else { break };
        found = TransferPosition::new(found.offset + len, checksum);
    }

    if found != start {
        sometimes!("the stored part of a resumed transfer is lost or damaged");
        return Err(TransferRefusal::PartLost { len: start.offset }.into());
    }
    Ok(())
}

/// Writes and syncs the rest of a segment, which has this range of the transfer's bytes.
async fn store_segment<H: ReceiverHost>(
    host: &mut H,
    name: &FileName,
    range: Range<u64>,
    position: &mut TransferPosition,
) -> Result<(), H::Error> {
    let offset = position.offset - range.start;
    let mut file = host.open(name, offset)?;

    let mut result = Ok(());
    while position.offset < range.end {
        match host.read_up_to(range.end - position.offset).await {
            Ok(data) => {
                position.advance(&data);
                host.write(&mut file, data).await?;
                host.record_offset(position.offset);
            }
            Err(error) => {
                result = Err(error);
                break;
            }
        }
    }

    // The sync also follows a failed request: no write may be in flight when the transfer is
    // resumed or its directory is removed.
    host.sync(file).await?;
    result
}
