//! Translates the regular expressions of ECMA-262 to the syntax of `regex` and `fancy-regex`.

use std::fmt::Write;
use std::ops::RangeInclusive;

const PATTERN_BYTES_MAX: usize = 64 << 10;
/// The backtracking engine does not count the steps of `x{9999}`, since they need no backtracking.
const FORCED_STEPS_MAX: usize = 1 << 17;

const DIGIT: &str = "0-9";
const WORD: &str = "0-9A-Za-z_";
const SPACE: &str = r"\t-\r \x{a0}\x{1680}\x{2000}-\x{200a}\x{2028}\x{2029}\x{202f}\x{205f}\x{3000}\x{feff}";
const NOT_NEWLINE: &str = r"[^\n\r\x{2028}\x{2029}]";
const ANY_LETTER: &str = r"\x{0}-\x{10ffff}";
const SURROGATES: RangeInclusive<u32> = 0xd800..=0xdfff;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Engine {
    /// An automaton, which takes linear time, and has no look-around and no backreference.
    Linear,
    Backtracking,
    /// An automaton has a copy of `x` for each count of `x{1,9999}`. Where that is too large, the backtracking engine counts.
    Counting,
}

pub(super) struct Translated {
    pub(super) text: String,
    /// The most steps that one attempt takes at one place of a text, without backtracking.
    pub(super) forced_steps: usize,
}

/// What an escape or a member of a class stands for.
enum Atom {
    Letter(u32),
    Class(String),
}

struct Input<'a>(&'a str);

/// `None` if it is no pattern, or too large. The flags and anchors of other dialects, such as `(?i)` and `\A`, pass.
pub(super) fn translate(pattern: &str, engine: Engine) -> Option<Translated> {
    let (mut input, mut out, mut steps) = (Input(pattern), String::new(), 0usize);
    let flags_of = |group: &str| group.chars().take_while(char::is_ascii_alphabetic).any(|flag| flag == 's');
    let dot_matches_all = pattern.split("(?").skip(1).any(flags_of);
    // The length of `out` and the steps before the last atom, and before each open group.
    let (mut atom_start, mut group_starts) = ((0, 0), Vec::new());
    while let Some(letter) = input.next() {
        if steps > FORCED_STEPS_MAX || pattern.len() > PATTERN_BYTES_MAX {
            return None;
        }
        if letter == '{'
            && let Some(counts) = input.counts()
        {
            let least: usize = counts.split(',').next()?.parse().ok()?;
            steps = (steps - atom_start.1).saturating_mul(least.max(1)).saturating_add(atom_start.1 + 1);
            if engine == Engine::Counting {
                out.insert_str(atom_start.0, "(?:");
                out.push_str("(?=))");
            }
            write!(out, "{{{counts}}}").ok()?;
            continue;
        }
        atom_start = if letter == ')' { group_starts.pop()? } else { (out.len(), steps) };
        group_starts.extend((letter == '(').then_some(atom_start));
        steps += 1;
        match letter {
            '.' if !dot_matches_all => out.push_str(NOT_NEWLINE),
            '{' | '}' | ']' => out.extend(['\\', letter]),
            '[' => out.push_str(&input.class()?),
            '\\' => out.push_str(&input.outside_class(engine)?),
            _ => out.push(letter),
        }
    }
    (steps <= FORCED_STEPS_MAX).then_some(Translated { text: out, forced_steps: steps })
}

/// As a member of a class. No text has a lone surrogate.
fn range(first: u32, last: u32) -> String {
    let first = if SURROGATES.contains(&first) { SURROGATES.end() + 1 } else { first };
    let last = if SURROGATES.contains(&last) { SURROGATES.start() - 1 } else { last };
    if first <= last { format!(r"\x{{{first:x}}}-\x{{{last:x}}}") } else { String::new() }
}

fn class_of(members: &str, is_negated: bool) -> String {
    let (members, is_negated) =
        if members.is_empty() { (ANY_LETTER, !is_negated) } else { (members, is_negated) };
    format!("[{}{members}]", if is_negated { "^" } else { "" })
}

impl<'a> Input<'a> {
    fn next(&mut self) -> Option<char> {
        let letter = self.0.chars().next()?;
        self.0 = &self.0[letter.len_utf8()..];
        Some(letter)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.0.strip_prefix(prefix).inspect(|rest| self.0 = rest).is_some()
    }

    /// Takes letters of one kind, and the text that ends them.
    fn until(&mut self, is_inside: fn(char) -> bool, end: &str) -> Option<&'a str> {
        let (inside, rest) = self.0.split_at(self.0.find(|letter| !is_inside(letter))?);
        self.0 = rest.strip_prefix(end)?;
        Some(inside)
    }

    /// The `1,5` of a quantifier. A brace before anything else is a letter.
    fn counts(&mut self) -> Option<&'a str> {
        self.0.starts_with(|first: char| first.is_ascii_digit()).then_some(())?;
        self.until(|letter| letter.is_ascii_digit() || letter == ',', "}")
    }

    fn hex(&mut self, digits: usize) -> Option<u32> {
        if self.eat("{") {
            return u32::from_str_radix(self.until(|letter| letter.is_ascii_hexdigit(), "}")?, 16).ok();
        }
        let (number, rest) = self.0.split_at_checked(digits)?;
        self.0 = rest;
        u32::from_str_radix(number, 16).ok()
    }

    /// What follows a backslash where assertions and backreferences can stand.
    fn outside_class(&mut self, engine: Engine) -> Option<String> {
        let mut ahead = Input(self.0);
        // A reference to a group that has not matched is empty.
        let reference = |group: &str| format!(r"(?(<{group}>)\k<{group}>|)");
        let text = match (ahead.next()?, engine) {
            (letter @ ('b' | 'B'), Engine::Linear) => format!(r"(?-u:\{letter})"),
            ('b', _) => format!("(?:(?<=[{WORD}])(?![{WORD}])|(?<![{WORD}])(?=[{WORD}]))"),
            ('B', _) => format!("(?:(?<=[{WORD}])(?=[{WORD}])|(?<![{WORD}])(?![{WORD}]))"),
            (anchor @ ('A' | 'z' | 'Z'), _) => format!(r"\{anchor}"),
            ('k', _) if ahead.eat("<") => reference(ahead.until(|letter| letter != '>', ">")?),
            ('1'..='9', _) => {
                let (number, rest) =
                    self.0.split_at(self.0.find(|it: char| !it.is_ascii_digit()).unwrap_or(self.0.len()));
                ahead.0 = rest;
                reference(number)
            }
            _ => {
                return self.escape().map(|atom| match atom {
                    Atom::Letter(code) => class_of(&range(code, code), false),
                    Atom::Class(class) => class,
                });
            }
        };
        self.0 = ahead.0;
        Some(text)
    }

    /// What follows a backslash.
    fn escape(&mut self) -> Option<Atom> {
        let letter = self.next()?;
        let class = |members| Some(Atom::Class(class_of(members, letter.is_ascii_uppercase())));
        Some(Atom::Letter(match letter {
            'd' | 'D' => return class(DIGIT),
            'w' | 'W' => return class(WORD),
            's' | 'S' => return class(SPACE),
            'p' | 'P' => {
                let name = match self.eat("{") {
                    true => self.until(|letter| letter != '}', "}")?.to_string(),
                    false => self.next()?.to_string(),
                };
                return class(&format!(r"\p{{{name}}}"));
            }
            '0' => 0,
            'b' => 8,
            't' => 9,
            'n' => 10,
            'v' => 11,
            'f' => 12,
            'r' => 13,
            'c' => u32::from(self.next().filter(char::is_ascii_alphabetic)?) % 32,
            'x' => self.hex(2)?,
            'u' => {
                let (high, mut ahead) = (self.hex(4)?, Input(self.0));
                match (high, ahead.eat(r"\u").then(|| ahead.hex(4)).flatten()) {
                    (0xd800..0xdc00, Some(low @ 0xdc00..0xe000)) => {
                        self.0 = ahead.0;
                        0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00)
                    }
                    _ => high,
                }
            }
            // Dialects differ on these.
            _ if letter.is_ascii_alphanumeric() => return None,
            _ => letter.into(),
        }))
    }

    fn member(&mut self) -> Option<Atom> {
        let mut ahead = Input(self.0);
        if ahead.eat("[:")
            && let Some(posix) = ahead.until(|letter| letter.is_ascii_lowercase(), ":]")
        {
            self.0 = ahead.0;
            return Some(Atom::Class(format!("[:{posix}:]")));
        }
        match self.next()? {
            '\\' => self.escape(),
            letter => Some(Atom::Letter(letter.into())),
        }
    }

    /// What follows an opening bracket.
    fn class(&mut self) -> Option<String> {
        let (is_negated, mut members) = (self.eat("^"), String::new());
        while !self.eat("]") {
            let first = self.member()?;
            let last = if !self.0.starts_with("-]") && self.eat("-") { Some(self.member()?) } else { None };
            match (first, last) {
                (Atom::Letter(first), Some(Atom::Letter(last))) => {
                    members += &(first <= last).then(|| range(first, last))?;
                }
                // Beside a class, a hyphen is a letter.
                (first, last) => {
                    let hyphen = last.as_ref().map(|_| Atom::Letter('-'.into()));
                    members.extend([Some(first), hyphen, last].into_iter().flatten().map(
                        |atom| match atom {
                            Atom::Letter(code) => range(code, code),
                            Atom::Class(class) => class,
                        },
                    ));
                }
            }
        }
        Some(class_of(&members, is_negated))
    }
}
