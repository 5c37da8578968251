//! Filters may have what CEL refuses: line breaks in any string literal, vertical tabs between tokens, and `!` mixed with `-`.

use std::sync::LazyLock;

use regex::{Captures, Regex};

/// Comments, quoted names and literals, since each hides the others' quotes; vertical tabs; and runs of operators.
static TOKENS: LazyLock<Regex> = LazyLock::new(|| {
    let tokens = r#"(?sx)
        //[^\n]* | `[^`]*` | \x0B | (?<operators> [!-] [!\ \t\r\n\x0C-]* )
        | \b(?:[bB]?[rR]|[rR][bB]) (?: """.*?(?:"""|\z) | '''.*?(?:'''|\z) | (?<raw> "[^"]*" | '[^']*' ) )
        | """(?:\\.|[^\\])*?(?:"""|\z) | '''(?:\\.|[^\\])*?(?:'''|\z)
        | (?<escaped> "(?:\\.|[^\\"])*" | '(?:\\.|[^\\'])*' )"#;
    Regex::new(tokens).expect("the pattern is valid")
});

/// The same expression in standard CEL.
pub(super) fn standardize(text: &str) -> String {
    // First, so that only whitespace stands between tokens.
    let text = TOKENS.replace_all(text, standardize_whitespace);
    let standard = TOKENS.replace_all(&text, |token: &Captures<'_>| match token.name("operators") {
        Some(run) if run.as_str().contains('!') && run.as_str().contains('-') => {
            unmix(&text[..run.start()], run.as_str())
        }
        _ => token[0].to_string(),
    });
    standard.into_owned()
}

fn standardize_whitespace(token: &Captures<'_>) -> String {
    match token.name("raw").or(token.name("escaped")) {
        Some(literal) if literal.as_str().contains(['\n', '\r']) => {
            let (prefix, literal) = token[0].split_at(token[0].len() - literal.len());
            let quotes = literal[..1].repeat(2);
            format!("{prefix}{quotes}{literal}{quotes}")
        }
        _ if &token[0] == "\x0B" || token[0].starts_with("//") => " ".to_string(),
        _ => token[0].to_string(),
    }
}

/// Replaces a run of `!` and `-` with one of a single kind. Equal neighbours cancel out.
fn unmix(before: &str, run: &str) -> String {
    let (binary, unary) = match run.strip_prefix('-') {
        _ if !ends_with_operand(before) => ("", run),
        Some(unary) => ("- ", unary),
        None => return run.to_string(),
    };
    let mut left = String::new();
    for operator in unary.chars().filter(|it| !it.is_whitespace()) {
        match left.ends_with(operator) {
            true => left.truncate(left.len() - 1),
            false => left.push(operator),
        }
    }
    let unary = match left.as_str() {
        "" => "--",
        "!" => "!",
        // A single one would become part of a number.
        "-" => "---",
        // No type has both operators, so these fail for any operand. So does its product with `!-0`.
        _ => "!-0*",
    };
    format!("{binary}{unary} ")
}

fn ends_with_operand(text: &str) -> bool {
    let text = text.trim_end();
    match text.rsplit(|it: char| !it.is_ascii_alphanumeric() && it != '_').next() {
        Some("") | None => text.ends_with([')', ']', '}', '"', '\'', '`']),
        Some(word) => word != "in",
    }
}
