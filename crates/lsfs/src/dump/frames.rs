//! Frames of segment sets and of the mapped store.

use crate::codec::layout::field;
use crate::codec::{
    FOOTER_BYTES, FOOTER_LAYOUT, FRAME_PIECE_BYTES, FileHeader, Footer, FrameFault, FrameHeader,
    FrameIdentity, FrameLayout, MAPPED_FRAME_LAYOUT, MappedFrameLook, NARROW_FRAME_LAYOUT, SET_FRAME_LAYOUT,
    check_pieces,
};
use lsfs_io::ANY_UNIT_BYTES;

use super::{Dump, See, Show, Shown, fields_of, laid_out, noted, raw};

impl Dump<'_> {
    /// The frames of a mapped log, up to the first bytes that are not a frame.
    pub(super) fn frames(&self, see: &mut See<'_>) -> Shown {
        let (mut at, mut number) = (0u64, 0u64);
        while at < self.len {
            let page = at / ANY_UNIT_BYTES as u64 * ANY_UNIT_BYTES as u64;
            let run = self.read(page, 2 * ANY_UNIT_BYTES)?;
            let Some(bytes) = run.get((at - page) as usize..).filter(|bytes| !bytes.is_empty()) else {
                break;
            };
            let header = &bytes[..bytes.len().min(8)];
            let (name, end, note) = match MappedFrameLook::at(header, at, self.len, u64::MAX) {
                MappedFrameLook::Frame { end, .. } => (format!("frame {number}"), end, None),
                MappedFrameLook::Free => {
                    return see(noted("free", at, self.len - at, "zeros: free space"));
                }
                MappedFrameLook::Torn { payload_bytes } => {
                    let note = format!("torn: {payload_bytes} bytes reach beyond the file");
                    ("torn frame".to_string(), self.len, Some(note))
                }
                MappedFrameLook::OverLimit { payload_bytes } => {
                    let note = format!("{payload_bytes} bytes are more than any record has");
                    ("frame over the limit".to_string(), self.len, Some(note))
                }
            };
            let mut part = laid_out(&MAPPED_FRAME_LAYOUT, at, bytes);
            part.name = name;
            part.bytes = end - at;
            let payload = bytes.get(8..bytes.len().min((end - at) as usize)).unwrap_or(&[]);
            let mut shown = raw("payload", at + 8, payload).fields;
            part.fields.append(&mut shown);
            part.notes.extend(note);
            see(part)?;
            (at, number) = (end, number + 1);
        }
        Ok(())
    }

    /// The frames of a segment of a set, up to the first bytes that are not a frame.
    pub(super) fn set_frames(&self, header: &FileHeader, see: &mut See<'_>) -> Shown {
        let identity = FrameIdentity::of(header);
        let (mut at, mut number) = (u64::from(header.block_bytes), 0u64);
        while at < self.len {
            let bytes = self.read_at(at, identity.layout.decoded_bytes_max(header.record_limit_bytes))?;
            let frame = match FrameHeader::decode(&bytes, &identity, at) {
                Ok(frame) => frame,
                Err(FrameFault::Empty) => {
                    let note = "no frame begins here: zeros, perhaps followed by leftovers";
                    return see(noted("free", at, self.len - at, note));
                }
                Err(fault) => {
                    let mut part =
                        raw("no frame", at, &bytes[..bytes.len().min(identity.layout.header_bytes_min())]);
                    part.bytes = self.len - at;
                    part.notes.push(fault.to_string());
                    return see(part);
                }
            };
            let header_bytes = identity.layout.header_bytes(frame.body_bytes);
            let head = &bytes[..header_bytes];
            let mut part = match identity.layout {
                FrameLayout::Aligned => laid_out(&SET_FRAME_LAYOUT, at, head),
                FrameLayout::Packed => {
                    let mut part = laid_out(&NARROW_FRAME_LAYOUT, at, head);
                    part.notes.push(format!("epoch {}, body of {} bytes", frame.epoch, frame.body_bytes));
                    part
                }
            };
            part.name = format!("frame {number}: header");
            part.bytes = header_bytes as u64;
            let checksums = frame.stored_checksums(head, identity.layout);
            if !checksums.is_empty() {
                let first = field(header_bytes - checksums.len(), 4, "piece checksum", Show::Id);
                part.fields.extend(fields_of(&[first], at, head));
            }
            let flags = [
                (frame.more, "its batch continues"),
                (frame.sync_marker, "sync marker"),
                (frame.footer, "footer"),
            ];
            part.notes.extend(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_string()));
            see(part)?;
            let (start, body) = (at + header_bytes as u64, identity.body_position(at, frame.body_bytes));
            if body > start {
                see(noted("gap", start, body - start, "before an aligned body"))?;
            }
            self.set_body(&frame, number, body, checksums, see)?;
            (at, number) = (identity.frame_end(at, frame.body_bytes), number + 1);
        }
        Ok(())
    }

    /// The body of a frame. Each piece is compared with its checksum.
    fn set_body(
        &self,
        frame: &FrameHeader,
        number: u64,
        position: u64,
        checksums: &[u8],
        see: &mut See<'_>,
    ) -> Shown {
        let (len, first) = (frame.body_bytes as usize, self.read_at(position, FRAME_PIECE_BYTES)?);
        let first = &first[..first.len().min(len)];
        let mut fault = None;
        for piece in 0..checksums.len() / 4 {
            let start = piece * FRAME_PIECE_BYTES;
            let wanted = FRAME_PIECE_BYTES.min(len - start);
            let bytes = match piece {
                0 => first.to_vec(),
                _ => self.read_at(position + start as u64, wanted)?,
            };
            if bytes.len() < wanted {
                fault = Some(format!("cut short at {} of {len} bytes", start + bytes.len()));
            } else if let Err(found) = check_pieces(checksums, piece, &bytes) {
                fault = Some(format!("damaged: {found}"));
            }
            if fault.is_some() {
                break;
            }
        }
        let verified = fault.unwrap_or_else(|| "checksums ok".to_string());
        let rest = if frame.footer && first.len() >= FOOTER_BYTES {
            let mut part = laid_out(&FOOTER_LAYOUT, position, first);
            part.notes.push(verified.clone());
            part.notes.extend(Footer::decode(first).err().map(|fault| fault.to_string()));
            see(part)?;
            FOOTER_BYTES
        } else {
            0
        };
        if rest == len {
            return Ok(());
        }
        let mut part = raw(&format!("frame {number}: body"), position + rest as u64, &first[rest..]);
        part.bytes = (len - rest) as u64;
        part.notes.push(verified);
        see(part)
    }
}
