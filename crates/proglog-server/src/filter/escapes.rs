//! Reads JSON's escapes in any text, so that `Z\u00fcrich` is found as `Zürich`.

use std::borrow::Cow;

/// JSON inside a JSON string has its escapes escaped again.
const NESTING_MAX: usize = 3;

/// The text itself, and then the text after each level of escapes has been replaced.
pub(super) fn spellings(text: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    // Unlike `successors`, this unescapes nothing until it is asked to.
    let mut last = Cow::Borrowed(text);
    let unescaped = std::iter::from_fn(move || {
        last = Cow::Owned(unescape(&last)?);
        Some(last.clone())
    });
    std::iter::once(Cow::Borrowed(text)).chain(unescaped.take(NESTING_MAX))
}

/// `None` if the text has no escape. A backslash that begins none is kept.
fn unescape(text: &[u8]) -> Option<Vec<u8>> {
    if !text.contains(&b'\\') {
        return None;
    }
    let (mut plain, mut rest) = (Vec::with_capacity(text.len()), text);
    while let Some(at) = rest.iter().position(|byte| *byte == b'\\') {
        let (character, length) = parse_escape(&rest[at..]).unwrap_or(('\\', 1));
        plain.extend_from_slice(&rest[..at]);
        plain.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = &rest[at + length..];
    }
    plain.extend_from_slice(rest);
    // Each escape is longer than its character.
    (plain.len() < text.len()).then_some(plain)
}

/// The character and the length of the escape at the start of `text`.
fn parse_escape(text: &[u8]) -> Option<(char, usize)> {
    let code_unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits
            .iter()
            .try_fold(0, |unit: u16, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    };
    let character = match *text.get(1)? {
        b'u' => {
            let character = char::decode_utf16([0, 6].into_iter().map_while(code_unit)).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
        byte @ (b'"' | b'\\' | b'/') => char::from(byte),
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => return None,
    };
    Some((character, 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_unescaping_agrees_with_a_json_parser() {
        let seeds = [r"Z\u00fcrich \ud83d\uDE00", r#"a\/b\\n\"\b\f\n\r\t"#, r"C:\dir \ud83d \u12"];
        lsfs_proof::fuzz_target(&seeds, |input| {
            let plain = unescape(input).unwrap_or_else(|| input.to_vec());
            if let Ok(parsed) = serde_json::from_slice::<String>(&[b"\"", input, b"\""].concat()) {
                assert_eq!(plain, parsed.as_bytes());
            }
        });
    }
}
