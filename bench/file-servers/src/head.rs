//! The head of an HTTP request, as far as the servers of this benchmark need it.

use std::collections::HashMap;
use std::io::{self, BufRead};

/// What a client wants.
#[derive(Debug, Default)]
pub(crate) struct Head {
    pub(crate) method: String,
    /// With its first slash, decoded, and without what follows a question mark.
    pub(crate) path: String,
    /// What follows it, decoded.
    pub(crate) query: HashMap<String, String>,
    /// The first byte, and the last one if it is named.
    pub(crate) range: Option<(u64, Option<u64>)>,
    /// Bytes of the body.
    pub(crate) length: usize,
}

impl Head {
    /// Reads a head. `None` at the end of the connection.
    pub(crate) fn read(input: &mut impl BufRead) -> io::Result<Option<Head>> {
        let (mut head, mut line) = (Head::default(), String::new());
        if input.read_line(&mut line)? == 0 {
            return Ok(None);
        }
        let mut words = line.split(' ');
        head.method = words.next().unwrap_or_default().to_string();
        let target = words.next().unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let decoded = |text| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
        head.path = decoded(path);
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        head.query = pairs.map(|(name, value)| (decoded(name), decoded(value))).collect();
        loop {
            line.clear();
            input.read_line(&mut line)?;
            let Some((name, value)) = line.trim_end().split_once(':') else { return Ok(Some(head)) };
            let value = value.trim();
            if name.eq_ignore_ascii_case("range") {
                let range = value.strip_prefix("bytes=").and_then(|range| range.split_once('-'));
                head.range = range.and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok())));
            } else if name.eq_ignore_ascii_case("content-length") {
                head.length = value.parse().unwrap_or(0);
            }
        }
    }
}
