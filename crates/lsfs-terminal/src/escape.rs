//! Keeps stored text from steering a terminal. Pipes and files get the bytes as they are.

use std::io::{self, IsTerminal, Write};
use std::sync::LazyLock;

static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// Whether a character moves the cursor, begins a command, or turns the direction of text.
pub fn steers(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

/// Spells out such characters, but for tabs and line feeds, and bytes that are not UTF-8. JSON keeps its meaning.
pub(crate) fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '\n' | '\t' => text.push(letter),
                ..' ' => text += &(letter as u8).escape_ascii().to_string(),
                _ if steers(letter) => text += &format!("\\u{:04x}", letter as u32),
                _ => text.push(letter),
            }
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text
}

/// Wraps standard output, and escapes what is written if that is a terminal.
pub fn shown(output: impl Write) -> impl Write {
    Shown(output)
}

struct Shown<W>(W);

impl<W: Write> Write for Shown<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if *IS_TERMINAL { self.0.write_all(escaped(bytes).as_bytes()) } else { self.0.write_all(bytes) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
