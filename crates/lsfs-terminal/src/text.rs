//! Text as editors and shells save it: UTF-8 with or without a byte-order mark, UTF-16, or a [`Charset`] that the user names.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, anyhow, ensure};
use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE};

use crate::size::ByteSize;

/// The largest password or token.
pub const SECRET_MAX: ByteSize = ByteSize(64 << 10);
/// The largest file of settings, ACLs or PEM.
pub const FILE_MAX: ByteSize = ByteSize(16 << 20);

pub(crate) const MARK: &[u8] = "\u{feff}".as_bytes();
const NOT_UTF8: &str =
    "it is not UTF-8: save it as UTF-8, or convert it, as with `iconv -f windows-1252 -t utf-8`";

/// The same for commands that have the flag.
pub(crate) const NEEDS_ENCODING: &str = "it is not UTF-8: name its encoding, as with --encoding windows-1252";

/// A character encoding of the WHATWG Encoding Standard, parsed from one of its names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Charset(&'static encoding_rs::Encoding);

impl FromStr for Charset {
    type Err = String;

    fn from_str(name: &str) -> Result<Charset, String> {
        // Python and Windows have spellings that the standard lacks.
        let bare = name.to_ascii_lowercase().replace(['-', '_'], "");
        let alias = match bare.as_str() {
            "utf8sig" => "utf-8",
            "cp932" => "shift_jis",
            "cp936" => "gbk",
            "cp949" => "euc-kr",
            "cp950" => "big5",
            "macroman" => "macintosh",
            "utf16" | "utf16le" => "utf-16le",
            "utf16be" => "utf-16be",
            other => other,
        };
        [name, &name.replace('_', "-"), alias]
            .iter()
            .find_map(|label| encoding_rs::Encoding::for_label_no_replacement(label.as_bytes()))
            .map(Charset)
            .ok_or_else(|| {
                "expected a name such as windows-1252, iso-8859-2, shift_jis, gbk or utf-16le; \
                 convert other encodings with `iconv`"
                    .to_string()
            })
    }
}

/// What the first bytes of an input say of it.
#[derive(Clone, Copy, Debug)]
enum Encoding {
    Utf8,
    Utf16(&'static encoding_rs::Encoding),
    /// What it is instead of text, and what to do.
    Other(&'static str),
}

impl Encoding {
    /// With the length of its byte-order mark.
    fn of(start: &[u8]) -> (Encoding, usize) {
        let other = |what| (Encoding::Other(what), 0);
        match start {
            [0xEF, 0xBB, 0xBF, ..] => (Encoding::Utf8, 3),
            [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => {
                other("UTF-32: pipe it through `iconv -f utf-32 -t utf-8`")
            }
            [0xFF, 0xFE, ..] => (Encoding::Utf16(UTF_16LE), 2),
            [0xFE, 0xFF, ..] => (Encoding::Utf16(UTF_16BE), 2),
            [1..=0x7F, 0, 1..=0x7F, 0, ..] => (Encoding::Utf16(UTF_16LE), 0),
            [0, 1..=0x7F, 0, 1..=0x7F, ..] => (Encoding::Utf16(UTF_16BE), 0),
            [0x1F, 0x8B, ..] => other("compressed with gzip: pipe it through `zcat`"),
            [0x28, 0xB5, 0x2F, 0xFD, ..] => other("compressed with zstd: pipe it through `zstdcat`"),
            [0xFD, b'7', b'z', b'X', ..] => other("compressed with xz: pipe it through `xzcat`"),
            [0x04, 0x22, 0x4D, 0x18, ..] => other("compressed with lz4: pipe it through `lz4cat`"),
            [b'B', b'Z', b'h', _, b'1', b'A', b'Y', b'&', ..] => {
                other("compressed with bzip2: pipe it through `bzcat`")
            }
            [b'P', b'K', 3, 4, ..] => {
                other("a compressed zip archive or an Excel workbook: unpack it, or save it as CSV")
            }
            [0xD0, 0xCF, 0x11, 0xE0, ..] => other("an Excel workbook: save it as CSV"),
            [b'P', b'A', b'R', b'1', 0x15, ..] => other("Parquet: export it as CSV or JSON"),
            _ => (Encoding::Utf8, 0),
        }
    }
}

/// Gives UTF-8 without a byte-order mark. A read asks the input once at most, and is `Interrupted` if that gives no whole character.
#[derive(Debug)]
#[non_exhaustive]
pub struct TextReader<R> {
    input: R,
    encoding: Option<Encoding>,
    charset: Option<Charset>,
    /// `None` for UTF-8.
    decoder: Option<Decoder>,
    undecoded: Vec<u8>,
    decoded: VecDeque<u8>,
    /// The input is invalid after what is decoded.
    is_broken: bool,
    /// Whether the input has shown if it could be UTF-8 instead of `charset`.
    is_charset_checked: bool,
    warning: Option<String>,
}

impl<R: Read> TextReader<R> {
    /// Unless it `is_text`, the input passes as it is.
    pub fn new(input: R, is_text: bool) -> TextReader<R> {
        TextReader {
            input,
            encoding: (!is_text).then_some(Encoding::Utf8),
            charset: None,
            decoder: None,
            undecoded: Vec::new(),
            decoded: VecDeque::new(),
            is_broken: false,
            is_charset_checked: false,
            warning: None,
        }
    }

    /// Decodes text from this encoding, unless it begins with a byte-order mark or as UTF-16.
    #[must_use]
    pub fn with_charset(self, charset: Option<Charset>) -> TextReader<R> {
        TextReader { charset: charset.filter(|charset| charset.0 != UTF_8), ..self }
    }

    /// A warning, once the input has shown that the encoding is probably wrong.
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// The input, if the next read asks it.
    pub fn awaited(&self) -> Option<&R> {
        (self.decoded.is_empty() && !self.is_broken).then_some(&self.input)
    }

    fn decode(&mut self, has_ended: bool) -> io::Result<()> {
        if self.encoding.is_none()
            && (has_ended || self.undecoded.len() >= 4 || self.undecoded.contains(&b'\n'))
        {
            let (encoding, mark) = Encoding::of(&self.undecoded);
            self.encoding = Some(encoding);
            self.undecoded.drain(..mark);
            self.charset = self.charset.filter(|_| matches!((encoding, mark), (Encoding::Utf8, 0)));
            let source = match encoding {
                Encoding::Utf16(order) => Some(order),
                _ => self.charset.map(|charset| charset.0),
            };
            self.decoder = source.map(encoding_rs::Encoding::new_decoder_without_bom_handling);
        }
        match self.encoding {
            None => return Ok(()),
            Some(Encoding::Other(what)) => {
                return Err(io::Error::new(io::ErrorKind::InvalidData, format!("it is {what}")));
            }
            Some(Encoding::Utf8 | Encoding::Utf16(_)) => self.check_charset(),
        }
        let bytes = std::mem::take(&mut self.undecoded);
        let Some(decoder) = &mut self.decoder else {
            self.decoded = bytes.into();
            return Ok(());
        };
        let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
        let mut text = String::with_capacity(capacity.ok_or(io::ErrorKind::OutOfMemory)?);
        let (result, _) = decoder.decode_to_string_without_replacement(&bytes, &mut text, has_ended);
        self.is_broken = result != DecoderResult::InputEmpty;
        self.decoded = text.into_bytes().into();
        // A decoder must not be used after the end of its input.
        self.decoder.take_if(|_| has_ended);
        Ok(())
    }

    /// Almost any bytes are valid in a legacy encoding, so UTF-8 that is read as one would be garbled without an error.
    fn check_charset(&mut self) {
        let Some(Charset(charset)) = self.charset.filter(|_| !self.is_charset_checked) else { return };
        let is_utf16 = charset == UTF_16LE || charset == UTF_16BE;
        let Some(first) = self.undecoded.utf8_chunks().next() else { return };
        // The last character may be cut off.
        let is_utf8 = first.valid().len() + first.invalid().len() == self.undecoded.len();
        if is_utf8 && first.valid().is_ascii() && !is_utf16 {
            return;
        }
        self.is_charset_checked = true;
        self.warning = (is_utf8 && !self.undecoded.contains(&0)).then(|| {
            format!(
                "the input looks like UTF-8, which reading it as {} garbles; if so, leave out --encoding",
                charset.name()
            )
        });
    }

    fn invalid_data(&self) -> io::Error {
        let reason = match self.charset {
            Some(Charset(charset)) => format!("it is not valid {}: check --encoding", charset.name()),
            None => "it begins as UTF-16, but has half a character".to_string(),
        };
        io::Error::new(io::ErrorKind::InvalidData, reason)
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let mut count = 0;
        if self.awaited().is_some() {
            count = self.input.read(buf)?;
            if buf.is_empty() || matches!(self.encoding, Some(Encoding::Utf8)) && self.decoder.is_none() {
                return Ok(count);
            }
            self.undecoded.extend(&buf[..count]);
            self.decode(count == 0)?;
        }
        match self.decoded.is_empty() {
            true if self.is_broken => Err(self.invalid_data()),
            true if count > 0 => Err(io::ErrorKind::Interrupted.into()),
            _ => self.decoded.read(buf),
        }
    }
}

/// A line of text without its carriage return, and without the byte-order mark of a file that was appended.
pub fn bare_line(line: &[u8]) -> anyhow::Result<&[u8]> {
    let line = line.strip_prefix(MARK).unwrap_or(line);
    let line = str::from_utf8(line).map_err(|_| anyhow!(NEEDS_ENCODING))?.trim_end_matches('\r');
    ensure!(
        !line.contains('\r'),
        "it has a carriage return without a line feed: if those end lines, pipe it through `tr '\\r' '\\n'`"
    );
    Ok(line.as_bytes())
}

/// A warning if a line that is stored byte for byte was hardly meant so.
pub fn doubt_about(line: &[u8], is_first: bool) -> Option<String> {
    let cause = match Encoding::of(if is_first { line } else { b"" }) {
        (Encoding::Other(what), _) => {
            return Some(format!("the input is stored byte for byte, though it is {what}"));
        }
        (Encoding::Utf16(_), _) => "is UTF-16",
        _ if line.starts_with(MARK) && line.ends_with(b"\r") => "has a byte-order mark and CRLF line ends",
        _ if line.starts_with(MARK) => "has a byte-order mark",
        _ if line.ends_with(b"\r") => "has a carriage return at the end of lines (CRLF)",
        _ => return None,
    };
    Some(format!("the input {cause}, and is stored byte for byte; --input-format text reads it as text"))
}

/// Reads a small file. Bytes that are not UTF-8 stay.
pub fn read_bytes(path: &Path, limit: ByteSize) -> anyhow::Result<Vec<u8>> {
    let read = || {
        let mut bytes = Vec::new();
        TextReader::new(File::open(path)?, true).take(limit.0 + 1).read_to_end(&mut bytes)?;
        within(bytes, limit)
    };
    read().with_context(|| format!("could not read {}", path.display()))
}

/// Reads a small file of text.
pub fn read_file(path: &Path, limit: ByteSize) -> anyhow::Result<String> {
    into_text(read_bytes(path, limit)?).with_context(|| format!("could not read {}", path.display()))
}

/// Reads a file with a password or a token, without its line end.
pub fn read_secret(path: &Path) -> anyhow::Result<String> {
    Ok(read_file(path, SECRET_MAX)?.trim_end_matches(['\r', '\n']).to_string())
}

/// Like [`read_secret`], but keeps a UTF-8 byte-order mark, which release `fa46388` took for a part of the password.
pub fn read_login_password(path: &Path) -> anyhow::Result<String> {
    let read = || -> anyhow::Result<String> {
        // The file may be a pipe, so it is read once.
        let (file, mut start, mut bytes) = (File::open(path)?, Vec::new(), Vec::new());
        (&file).take(MARK.len() as u64).read_to_end(&mut start)?;
        TextReader::new(start.as_slice().chain(file), true).take(SECRET_MAX.0 + 1).read_to_end(&mut bytes)?;
        let text = into_text(within(bytes, SECRET_MAX)?)?;
        let mark = if start == MARK { "\u{feff}" } else { "" };
        Ok(format!("{mark}{}", text.trim_end_matches(['\r', '\n'])))
    };
    read().with_context(|| format!("could not read {}", path.display()))
}

/// Reads a line with a password or a token.
pub fn read_secret_line(input: impl Read) -> anyhow::Result<String> {
    let mut line = Vec::new();
    BufReader::new(TextReader::new(input, true).take(SECRET_MAX.0 + 1)).read_until(b'\n', &mut line)?;
    Ok(into_text(within(line, SECRET_MAX)?)?.trim_end_matches(['\r', '\n']).to_string())
}

fn within(bytes: Vec<u8>, limit: ByteSize) -> anyhow::Result<Vec<u8>> {
    ensure!(bytes.len() as u64 <= limit.0, "it is over the limit of {limit}: is it the right file?");
    Ok(bytes)
}

fn into_text(bytes: Vec<u8>) -> anyhow::Result<String> {
    String::from_utf8(bytes).map_err(|error| {
        let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        anyhow!("line {}: {NOT_UTF8}", memchr::memchr_iter(b'\n', before).count() + 1)
    })
}
