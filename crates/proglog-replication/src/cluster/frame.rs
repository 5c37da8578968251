//! What travels between nodes: frames, each with its checksum. docs/design/0016-cluster.md has their bytes.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use proglog_wire::checksum::{crc32c, crc32c_of_parts};
use proglog_wire::parts::Parts;
use proglog_wire::tls::ALERT;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

/// The largest batch has 100 MiB.
pub(super) const BODY_BYTES_MAX: usize = 101 << 20;
/// Kind, number and group.
const HEAD_BYTES: usize = 13;
/// What a frame has beside its body: length and checksum come first.
pub(super) const FRAME_BYTES: usize = 8 + HEAD_BYTES;
/// Memory grows in such steps while a frame arrives: a length alone costs its sender nothing.
const STEP_BYTES: usize = 256 << 10;
const PROGRESS_EVERY: Duration = Duration::from_millis(100);
/// Kinds of frames that are none of the caller's. `refusal.rs` has 3 to 6.
pub(super) const ANSWER: u8 = 0;
pub(super) const NO_ANSWER: u8 = 1;
pub(super) const HELLO: u8 = 2;
/// No question has this number. A frame with it says that one is still arriving, and in place of a group for how many milliseconds.
/// Older releases pass it over, and it ends their silence, too.
pub(super) const PROGRESS: u32 = 0;
/// An answer is given up, and its connection with it, when nothing has come for this long.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);
/// What may be on its way to a node that is slow.
pub(super) const ROOM_BYTES: usize = 32 << 20;
/// Frames that are written together.
pub(super) const GATHERED_BYTES: usize = 1 << 20;
/// Shorter bodies are copied into one buffer with their neighbours.
const COPIED_BYTES: usize = 4 << 10;
/// Frames that are read together.
pub(super) const READ_BYTES: usize = 32 << 10;

/// A question, or the answer to it.
#[derive(Clone, Debug, Default)]
pub struct Frame {
    pub kind: u8,
    /// An answer has the number of its question.
    pub number: u32,
    /// The log that it is about.
    pub group: u64,
    pub body: Parts,
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

impl Frame {
    /// Appends the bytes of the frame. Those of records are not copied.
    pub(super) fn put(self, out: &mut Parts) {
        let mut buffer = BytesMut::new();
        self.gather(out, &mut buffer);
        out.push(buffer.freeze());
    }

    /// Appends the frame to `out` and the `buffer` that follows it, and returns its size.
    fn gather(self, out: &mut Parts, buffer: &mut BytesMut) -> usize {
        let (start, body_bytes) = (buffer.len(), self.body.remaining());
        buffer.put_u32_le((HEAD_BYTES + body_bytes) as u32);
        buffer.put_u32_le(0);
        buffer.put_u8(self.kind);
        buffer.put_u32_le(self.number);
        buffer.put_u64_le(self.group);
        let checksum = if body_bytes < COPIED_BYTES {
            self.body.iter().for_each(|part| buffer.extend_from_slice(part));
            crc32c(&buffer[start + 8..])
        } else {
            crc32c_of_parts(&buffer[start + 8..], &self.body)
        };
        buffer[start + 4..start + 8].copy_from_slice(&checksum.to_le_bytes());
        if body_bytes >= COPIED_BYTES {
            out.push(buffer.split().freeze());
            out.append(self.body);
        }
        FRAME_BYTES + body_bytes
    }

    /// Reads the next frame, whose body has no more bytes than `most`. `None` at the end of the connection.
    pub(super) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        most: usize,
    ) -> io::Result<Option<Frame>> {
        Frame::read_with_progress(stream, most, |_| {}).await
    }

    /// The same. While the bytes of a frame keep arriving, `progress` hears every 100 ms how long it has been in transit.
    pub(super) async fn read_with_progress(
        stream: &mut (impl AsyncRead + Unpin),
        most: usize,
        mut progress: impl FnMut(Duration),
    ) -> io::Result<Option<Frame>> {
        let length = match stream.read_u32_le().await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            length => length? as usize,
        };
        if (length as u32).to_le_bytes()[..2] == ALERT[..2] && length > HEAD_BYTES + most {
            return Err(invalid("it speaks TLS, and this node does not: see --peer-tls-cert-file"));
        }
        if !(HEAD_BYTES..=HEAD_BYTES + most).contains(&length) {
            return Err(invalid(format!(
                "a frame of {length} bytes, where {} are allowed",
                HEAD_BYTES + most
            )));
        }
        let expected = stream.read_u32_le().await?;
        let (mut bytes, mut begun, mut reported) = (BytesMut::new(), None, Duration::ZERO);
        while bytes.len() < length {
            if !bytes.is_empty() {
                let transit = begun.get_or_insert_with(Instant::now).elapsed();
                if transit >= reported + PROGRESS_EVERY {
                    reported = transit;
                    progress(transit);
                }
            }
            let step = (length - bytes.len()).min(STEP_BYTES.max(bytes.len()));
            bytes.reserve(step);
            if (&mut *stream).take(step as u64).read_buf(&mut bytes).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let found = crc32c(&bytes);
        if found != expected {
            return Err(invalid(format!(
                "a frame with the checksum {expected:#010x}, whose bytes have {found:#010x}"
            )));
        }
        let mut body = bytes.freeze();
        let (kind, number, group) = (body.get_u8(), body.get_u32_le(), body.get_u64_le());
        Ok(Some(Frame { kind, number, group, body: body.into() }))
    }

    /// The body of a frame that was read.
    pub fn into_body(self) -> Bytes {
        self.body.into_bytes()
    }
}

/// Writes all frames that wait at once, and tells `written` their size, until nobody sends any more.
pub(super) async fn write_frames(
    mut writer: impl AsyncWrite + Unpin,
    mut frames: mpsc::UnboundedReceiver<Frame>,
    written: impl Fn(usize),
) -> io::Result<()> {
    let (mut out, mut buffer) = (Parts::default(), BytesMut::new());
    while let Some(frame) = frames.recv().await {
        let mut bytes = frame.gather(&mut out, &mut buffer);
        while bytes < GATHERED_BYTES
            && let Ok(frame) = frames.try_recv()
        {
            bytes += frame.gather(&mut out, &mut buffer);
        }
        out.push(buffer.split().freeze());
        while out.has_remaining() {
            // A reader that takes nothing for so long never will.
            timeout(SILENCE_MAX, writer.write_buf(&mut out)).await??;
        }
        timeout(SILENCE_MAX, writer.flush()).await??;
        written(bytes);
    }
    Ok(())
}
