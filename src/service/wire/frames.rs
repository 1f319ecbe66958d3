//! Frames: a length, a value in postcard's encoding, and that value's CRC-32C. Every timeout here
//! counts the time without progress, so a large frame may take long on a slow link.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, ReadHalf, WriteHalf,
};

use crate::error::ConnectionError;

/// A connection fails if no byte of a frame moves for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Each connection has this buffer, also an idle one.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// Bytes of frames that are collected for one write to the socket.
const WRITE_BUFFER_BYTES: usize = 256 << 10;
const LENGTH_BYTES: usize = 4;
const CRC_BYTES: usize = 4;

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

pub(crate) struct Reader(BufReader<ReadHalf<Box<dyn Socket>>>);

pub(crate) struct Writer(WriteHalf<Box<dyn Socket>>);

pub(super) fn split(socket: Box<dyn Socket>) -> (Reader, Writer) {
    let (reading, writing) = tokio::io::split(socket);

    (Reader(BufReader::with_capacity(READ_BUFFER_BYTES, reading)), Writer(writing))
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let len = postcard::serialized_size(value).expect("plain data is encodable");

    encode_with(len, |frame| postcard::to_extend(value, frame).expect("plain data is encodable"))
}

/// The frame of the `len` bytes that `append` adds.
pub(crate) fn encode_with(len: usize, append: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut frame = Vec::with_capacity(LENGTH_BYTES + len + CRC_BYTES);
    frame.extend([0; LENGTH_BYTES]);

    append(&mut frame);
    frame.extend(crc32c::crc32c(&frame[LENGTH_BYTES..]).to_le_bytes());

    let len = u32::try_from(frame.len() - LENGTH_BYTES).expect("every value has a limit");
    frame[..LENGTH_BYTES].copy_from_slice(&len.to_be_bytes());
    frame
}

/// The value in a frame's body, and the bytes that follow it.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<(T, &[u8]), ConnectionError> {
    postcard::take_from_bytes(verify(body)?).map_err(|_| ConnectionError::BadFrame)
}

/// The content of a frame's body.
pub(crate) fn verify(body: &[u8]) -> Result<&[u8], ConnectionError> {
    let (value, crc) = body.split_last_chunk().ok_or(ConnectionError::BadFrame)?;

    if crc32c::crc32c(value) != u32::from_le_bytes(*crc) {
        return Err(ConnectionError::BadFrame);
    }
    Ok(value)
}

impl Reader {
    /// Waits for the next frame, for any time, and returns its length.
    pub(crate) async fn length(&mut self, max: usize) -> Result<usize, ConnectionError> {
        let len = self.0.read_u32().await? as usize;

        if len > max { Err(ConnectionError::BadFrame) } else { Ok(len) }
    }

    /// Reads the next bytes of a frame, and reports each progress.
    pub(crate) async fn read(
        &mut self,
        len: usize,
        on_progress: impl Fn(),
    ) -> Result<Vec<u8>, ConnectionError> {
        let mut bytes = Vec::with_capacity(len);
        let mut rest = (&mut self.0).take(len as u64);

        while bytes.len() < len {
            if with_progress(rest.read_buf(&mut bytes)).await? == 0 {
                return Err(ConnectionError::Closed);
            }
            on_progress();
        }
        Ok(bytes)
    }

    /// Discards the next bytes of a frame.
    pub(crate) async fn skip(&mut self, mut len: usize) -> Result<(), ConnectionError> {
        while len > 0 {
            len -= self.read(len.min(4 * READ_BUFFER_BYTES), || {}).await?.len();
        }
        Ok(())
    }
}

impl Writer {
    /// Sends frames with few system calls. Reports each progress, with the length of what is being
    /// written.
    pub(crate) async fn send_all(
        &mut self,
        frames: impl IntoIterator<Item = Vec<u8>>,
        on_progress: impl Fn(usize),
    ) -> Result<(), ConnectionError> {
        let mut buffer = Vec::new();

        for frame in frames {
            if buffer.is_empty() {
                buffer = frame;
            } else {
                buffer.extend(frame);
            }

            if buffer.len() >= WRITE_BUFFER_BYTES {
                self.write(&std::mem::take(&mut buffer), &on_progress).await?;
            }
        }

        self.write(&buffer, &on_progress).await?;
        with_progress(self.0.flush()).await
    }

    pub(crate) async fn send(&mut self, frame: Vec<u8>) -> Result<(), ConnectionError> {
        self.send_all([frame], |_| {}).await
    }

    async fn write(
        &mut self,
        bytes: &[u8],
        on_progress: impl Fn(usize),
    ) -> Result<(), ConnectionError> {
        let mut rest = bytes;

        while !rest.is_empty() {
            if with_progress(self.0.write_buf(&mut rest)).await? == 0 {
                return Err(ConnectionError::Closed);
            }
            on_progress(bytes.len());
        }
        Ok(())
    }
}

async fn with_progress<T>(
    step: impl Future<Output = std::io::Result<T>>,
) -> Result<T, ConnectionError> {
    Ok(tokio::time::timeout(PROGRESS_TIMEOUT, step)
        .await
        .map_err(|_| ConnectionError::Silent)??)
}
