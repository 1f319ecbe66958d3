//! Copies between two TCP connections. Large transfers go through a pipe, so that the kernel moves
//! references to pages instead of their contents.

use std::cell::Cell;
use std::io::{self, ErrorKind, PipeReader, PipeWriter};
use std::os::fd::AsFd;

use nix::fcntl::{FcntlArg, SpliceFFlags, fcntl};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

use super::either::Either;
use super::net::Stream;

/// A message that fits into this buffer is cheaper to copy than to splice.
const BUFFER_BYTES: usize = 8 << 10;
const PIPE_BYTES: usize = 256 << 10;

thread_local! {
    /// An empty pipe for the next transfer. Idle connections thus need no descriptors for pipes.
    static SPARE_PIPE: Cell<Option<Pipe>> = const { Cell::new(None) };
}

/// Forwards the bytes and the end of each direction, until both have ended or one has failed.
pub(crate) async fn copy_bidirectional(one: &mut Stream, other: &mut Stream) -> io::Result<()> {
    let (Either::One(one_tcp), Either::One(other_tcp)) = (&mut *one, &mut *other) else {
        return tokio::io::copy_bidirectional(one, other).await.map(drop);
    };

    let (from_one, to_one) = one_tcp.split();
    let (from_other, to_other) = other_tcp.split();
    tokio::try_join!(copy(from_one, to_other), copy(from_other, to_one))?;
    Ok(())
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);

    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;

        if buffer.len() == buffer.capacity() {
            splice_large_reads(from.as_ref(), to.as_ref()).await?;
        }
        buffer.clear();
    }
    to.shutdown().await
}

/// Forwards bytes through a pipe, until a wakeup finds fewer than would fill the buffer. A large
/// response arrives in many bursts, and copying the start of each would cost a packet of its own.
async fn splice_large_reads(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    // If there is no descriptor left for a pipe, the buffer carries the rest too.
    while let Ok(pipe) = SPARE_PIPE.take().map_or_else(Pipe::new, Ok) {
        let forwarded = pipe.forward_received(from, to).await?;
        SPARE_PIPE.set(Some(pipe));

        if forwarded < BUFFER_BYTES {
            break;
        }
        from.readable().await?;
    }
    Ok(())
}

struct Pipe {
    reader: PipeReader,
    writer: PipeWriter,
}

impl Pipe {
    fn new() -> io::Result<Pipe> {
        let (reader, writer) = io::pipe()?;

        // The default size also works, with more system calls.
        let _ = fcntl(&writer, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES as i32));
        Ok(Pipe { reader, writer })
    }

    /// Forwards bytes until `from` has none waiting, and returns their number. After a success, the
    /// pipe is empty. After an error or a cancellation it may hold bytes, and must not serve
    /// another connection.
    async fn forward_received(&self, from: &TcpStream, to: &TcpStream) -> io::Result<usize> {
        let mut forwarded = 0usize;

        loop {
            let received = from.try_io(Interest::READABLE, || splice(from, &self.writer));
            let mut unsent = match received {
                Ok(0) => return Ok(forwarded),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(forwarded),
                received => received?,
            };
            forwarded = forwarded.saturating_add(unsent);

            while unsent > 0 {
                unsent -= to.async_io(Interest::WRITABLE, || splice(&self.reader, to)).await?;
            }

            // Other connections need their turn, even if this one never has to wait.
            tokio::task::consume_budget().await;
        }
    }
}

fn splice(from: impl AsFd, to: impl AsFd) -> io::Result<usize> {
    Ok(nix::fcntl::splice(from, None, to, None, PIPE_BYTES, SpliceFFlags::SPLICE_F_NONBLOCK)?)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the two ends of a connection whose bytes are copied in the middle.
    async fn forwarded_connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();

        let client = TcpStream::connect(address).await.unwrap();
        let mut one = Either::One(listener.accept().await.unwrap().0);
        let server = TcpStream::connect(address).await.unwrap();
        let mut other = Either::One(listener.accept().await.unwrap().0);

        tokio::spawn(async move { copy_bidirectional(&mut one, &mut other).await });
        (client, server)
    }

    /// Sends bytes and the end of the stream, and checks that exactly these arrive.
    async fn transfer(from: &mut TcpStream, to: &mut TcpStream, len: usize) {
        let sent: Vec<u8> = (0..len).map(|index| (index % 251) as u8).collect();
        let send = async {
            from.write_all(&sent).await?;
            from.shutdown().await
        };

        let mut received = Vec::new();
        tokio::try_join!(send, to.read_to_end(&mut received)).unwrap();
        assert!(received == sent, "{} of {len} bytes arrived", received.len());
    }

    #[tokio::test]
    async fn each_direction_is_forwarded_until_its_own_end() {
        for len in [0, 1, BUFFER_BYTES, BUFFER_BYTES + 1, 40 * PIPE_BYTES] {
            let (mut client, mut server) = forwarded_connection().await;

            transfer(&mut client, &mut server, len).await;
            transfer(&mut server, &mut client, len).await;
        }
    }

    #[tokio::test]
    async fn large_and_small_bursts_can_alternate() {
        let (mut client, mut server) = forwarded_connection().await;

        for len in [PIPE_BYTES, PIPE_BYTES, 1, 1, BUFFER_BYTES, 3 * BUFFER_BYTES] {
            let sent: Vec<u8> = (0..len).map(|index| (index % 251) as u8).collect();
            let mut received = vec![0; len];

            tokio::try_join!(client.write_all(&sent), server.read_exact(&mut received)).unwrap();
            assert!(received == sent, "a burst of {len} bytes");
        }
        transfer(&mut client, &mut server, 0).await;
    }

    #[tokio::test]
    async fn bytes_of_a_broken_transfer_reach_no_other_connection() {
        let (mut client, mut server) = forwarded_connection().await;
        let flood = async { while client.write_all(&[0xff; 1 << 16]).await.is_ok() {} };
        let leave = async move { server.read_exact(&mut vec![0; 4 * PIPE_BYTES]).await.unwrap() };
        tokio::join!(flood, leave);

        let (mut client, mut server) = forwarded_connection().await;
        transfer(&mut client, &mut server, 4 * PIPE_BYTES).await;
    }
}
