//! Filters may have whitespace that CEL refuses: line breaks in any string literal, and vertical tabs between tokens.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::{Captures, Regex};

/// Comments, quoted names and literals, since each hides the others' quotes, and vertical tabs.
static TOKENS: LazyLock<Regex> = LazyLock::new(|| {
    let tokens = r#"(?sx)
        //[^\n]* | `[^`]*` | \x0B
        | \b(?:[bB]?[rR]|[rR][bB]) (?: """.*?(?:"""|\z) | '''.*?(?:'''|\z) | (?<raw> "[^"]*" | '[^']*' ) )
        | """(?:\\.|[^\\])*?(?:"""|\z) | '''(?:\\.|[^\\])*?(?:'''|\z)
        | (?<escaped> "(?:\\.|[^\\"])*" | '(?:\\.|[^\\'])*' )"#;
    Regex::new(tokens).expect("the pattern is valid")
});

/// The same expression in standard CEL.
pub(super) fn standardize(text: &str) -> Cow<'_, str> {
    if !text.contains(['\n', '\r', '\x0B']) {
        return Cow::Borrowed(text);
    }
    TOKENS.replace_all(text, |token: &Captures<'_>| match token.name("raw").or(token.name("escaped")) {
        Some(literal) if literal.as_str().contains(['\n', '\r']) => {
            let (prefix, literal) = token[0].split_at(token[0].len() - literal.len());
            let quotes = literal[..1].repeat(2);
            format!("{prefix}{quotes}{literal}{quotes}")
        }
        _ if &token[0] == "\x0B" => " ".to_string(),
        _ => token[0].to_string(),
    })
}
