//! Finds words in a record, ignoring case and JSON's escapes. Folding the text once is far faster than a regular expression a word.

use super::escapes::spellings;

const WORDS_MAX: usize = 16;

/// The words of a filter, with their case folded.
#[derive(Clone, Debug)]
pub(super) struct Words(Vec<String>);

impl Words {
    pub(super) fn new(words: &[&str]) -> Result<Words, String> {
        if words.len() > WORDS_MAX {
            return Err(format!("a filter may have {WORDS_MAX} words; put a longer text in double quotes"));
        }
        Ok(Words(words.iter().map(|word| fold_case(word.as_bytes())).collect()))
    }

    /// Whether each word occurs in one of the parts.
    pub(super) fn occur_in<'a>(&self, parts: impl Iterator<Item = &'a [u8]>) -> bool {
        let (mut missing, mut texts) = ((1u32 << self.0.len()) - 1, parts.flat_map(spellings));
        while missing != 0 {
            let Some(text) = texts.next().map(|text| fold_case(&text)) else { return false };
            for (index, word) in self.0.iter().enumerate() {
                if missing & (1 << index) != 0 && text.contains(word.as_str()) {
                    missing ^= 1 << index;
                }
            }
        }
        true
    }
}

/// Going through lower case first gives letters with several forms, such as `ß` and `ẞ`, the same result.
fn fold_case(text: &[u8]) -> String {
    let mut folded = String::with_capacity(text.len());
    match std::str::from_utf8(text) {
        Ok(ascii) if ascii.is_ascii() => folded.push_str(ascii),
        _ => {
            for character in String::from_utf8_lossy(text).chars() {
                match character.is_ascii() {
                    true => folded.push(character),
                    false => folded.extend(character.to_lowercase().flat_map(char::to_uppercase)),
                }
            }
        }
    }
    folded.make_ascii_uppercase();
    folded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_is_ignored_in_any_script_and_among_binary_bytes() {
        let text = [b"\xff\x00Abc ".as_slice(), "ΟΔΟΣ Straße ÉTÉ".as_bytes()].concat();
        let occurs = |word| Words::new(&[word]).unwrap().occur_in([&text[..]].into_iter());
        assert!(["aBC", "οδος", "STRAẞE", "strasse", "été"].into_iter().all(occurs));
        assert!(!occurs("ete"));
    }
}
