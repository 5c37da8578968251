//! Bytes in both directions, with or without TLS.

use std::fmt::Display;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// What a busy connection reads at once.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// Bytes in both directions. What is written may wait until it is flushed.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A connection.
pub type BoxStream = Box<dyn Stream>;

/// Host and port as one text. An IPv6 address needs brackets there.
pub fn address(host: &str, port: impl Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// A socket below TLS, which asks for 4 KiB at a time. Unlike a `BufReader`, it has no buffer while it is idle.
pub struct ReadAhead {
    socket: TcpStream,
    ahead: BytesMut,
    /// The last read got all that it asked for, so there is probably more.
    is_busy: bool,
}

impl ReadAhead {
    pub(crate) fn new(socket: TcpStream) -> ReadAhead {
        ReadAhead { socket, ahead: BytesMut::new(), is_busy: false }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let ReadAhead { socket, ahead, is_busy } = self.get_mut();
        if ahead.is_empty() && std::mem::take(is_busy) {
            let mut read = BytesMut::with_capacity(READ_AHEAD_BYTES);
            ready!(std::pin::pin!(socket.read_buf(&mut read)).poll(context))?;
            *ahead = read;
        }
        if ahead.is_empty() {
            ready!(Pin::new(socket).poll_read(context, into))?;
        } else {
            let count = ahead.len().min(into.remaining());
            into.put_slice(&ahead[..count]);
            ahead.advance(count);
        }
        if ahead.is_empty() {
            *ahead = BytesMut::new();
        }
        *is_busy = into.remaining() == 0;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAhead {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
