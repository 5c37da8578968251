//! A connection that writes what is sent in one moment together.
//!
//! The HTTP/2 library below tonic makes a system call for each message of 256 bytes or more. Clients in other languages gather
//! them, so the load would say more about this client than about the servers. Both servers that speak gRPC are measured so.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use proglog_wire::socket::BoxStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// More than this is not kept back.
const GATHERED_BYTES: usize = 64 << 10;

/// A connection with what waits to be written.
pub(crate) struct Gathered {
    stream: BoxStream,
    waiting: BytesMut,
    /// Nothing was added since the last flush.
    is_settled: bool,
}

impl Gathered {
    pub(crate) fn new(stream: BoxStream) -> Self {
        Gathered { stream, waiting: BytesMut::new(), is_settled: true }
    }

    fn poll_write_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.waiting.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.waiting))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.waiting.advance(written);
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl AsyncRead for Gathered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Gathered {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.waiting.len() >= GATHERED_BYTES {
            ready!(self.poll_write_out(cx))?;
        }
        parts.iter().for_each(|part| self.waiting.extend_from_slice(part));
        self.is_settled = false;
        Poll::Ready(Ok(parts.iter().map(|part| part.len()).sum()))
    }

    /// Each message is flushed. So the first flush after one only asks to be called again, when other tasks have had their turn.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.is_settled, true) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        self.poll_write_out(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_out(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
