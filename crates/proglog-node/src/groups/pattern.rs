//! Matches names with patterns in the syntax of RE2/J, which Kafka uses, by translating them for the `regex` crate.
//!
//! Every atom is written with its flags, and every literal by its code point, so no difference between the syntaxes shows through.
//! Only whole names are matched, so captures and lazy repetitions do not matter.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proglog_wire::threads::blocking;
use regex::bytes::{Regex, RegexBuilder};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::GroupFault;

/// Of a pattern, and of what it is compiled to.
const PATTERN_BYTES_MAX: usize = 4 << 10;
const COMPILED_BYTES_MAX: usize = 4 << 20;
const REPEATS_MAX: u32 = 1000;
/// To ignore the case in a class, the compiler visits each of its code points.
const FOLDED_MAX: u32 = 32 * char::MAX as u32;
const MATCHING_TIME_MAX: Duration = Duration::from_secs(5);
/// A class without members.
const NOTHING: &str = r"[^\x00-\x{10ffff}]";
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "word", "xdigit",
];

type Parsed<T> = Result<T, &'static str>;

/// Runs one pattern at a time, and not on the threads that serve requests: a client chooses what it costs.
#[derive(Default)]
pub struct Matcher {
    turn: Arc<Mutex<()>>,
}

impl Matcher {
    /// The names that a pattern matches as a whole.
    pub async fn filter(&self, pattern: &str, names: Vec<String>) -> Result<BTreeSet<String>, GroupFault> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(GroupFault::Pattern(format!("a pattern has at most {PATTERN_BYTES_MAX} bytes")));
        }
        let (pattern, turn) = (pattern.to_string(), Arc::clone(&self.turn).lock_owned().await);
        blocking(move || {
            // The work goes on if the caller is gone.
            let _turn = turn;
            filter(&pattern, names, MATCHING_TIME_MAX).map_err(|reason| {
                GroupFault::Pattern(format!("the pattern {pattern:.200} is invalid: {reason}"))
            })
        })
        .await
    }
}

fn filter(pattern: &str, names: Vec<String>, time: Duration) -> Parsed<BTreeSet<String>> {
    let deadline = Instant::now() + time;
    let compiled = compile(pattern, names.iter().all(|name| name.is_ascii()))?;
    let mut matching = BTreeSet::new();
    for name in names {
        if Instant::now() >= deadline {
            return Err("it takes too long");
        }
        if compiled.is_match(name.as_bytes()) {
            matching.insert(name);
        }
    }
    Ok(matching)
}

/// For ASCII, classes like `\pL` are a thousand times smaller, so they can be repeated as often as in RE2/J.
fn compile(pattern: &str, for_ascii: bool) -> Parsed<Regex> {
    let build = |pattern: &str, unicode| {
        RegexBuilder::new(pattern).unicode(unicode).size_limit(COMPILED_BYTES_MAX).build()
    };
    let whole = |pattern: &str, unicode| build(&format!("^(?:{pattern})$"), unicode);
    let compiled = translate(pattern, for_ascii).and_then(|translated| {
        whole(&translated, true).map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => "it is too large",
            _ => "it names an unknown class, or is nested too deeply",
        })
    });
    // Earlier releases took the syntax of the `regex` crate. It is built alone first, since it could close the group around it.
    compiled.or_else(|reason| build(pattern, false).and_then(|_| whole(pattern, false)).map_err(|_| reason))
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multiline: bool,
    dot_matches_newline: bool,
}

/// What a repetition would apply to.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Previous {
    #[default]
    Nothing,
    Atom,
    Repetition,
}

#[derive(Default)]
struct Translator<'a> {
    rest: &'a str,
    out: String,
    flags: Flags,
    /// The flags outside each open group.
    outer: Vec<Flags>,
    names: BTreeSet<&'a str>,
    previous: Previous,
    for_ascii: bool,
    /// The code points whose case is ignored, at most.
    folded: u32,
}

fn translate(pattern: &str, for_ascii: bool) -> Parsed<String> {
    let mut translator = Translator { rest: pattern, for_ascii, ..Translator::default() };
    while !translator.rest.is_empty() {
        translator.step()?;
    }
    if translator.outer.is_empty() { Ok(translator.out) } else { Err("a group is not closed") }
}

/// A class of code points. No text contains a surrogate.
fn range(first: u32, last: u32) -> String {
    let first = if char::from_u32(first).is_some() { first } else { 0xe000 };
    let last = if char::from_u32(last).is_some() { last } else { 0xd7ff };
    if first <= last { format!(r"[\x{{{first:x}}}-\x{{{last:x}}}]") } else { NOTHING.to_string() }
}

fn negated_if(negates: bool, class: &str) -> String {
    format!("[{}{class}]", if negates { "^" } else { "" })
}

impl<'a> Translator<'a> {
    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn pop(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    /// Takes the text before `end`, and `end` itself.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    fn push(&mut self, text: &str, previous: Previous) {
        self.out.push_str(text);
        self.previous = previous;
    }

    fn atom(&mut self, atom: &str) {
        self.push(&format!("(?{}:{atom})", if self.flags.ignores_case { "i" } else { "" }), Previous::Atom);
    }

    fn class_atom(&mut self, class: &str) {
        let limit = if self.for_ascii { r"&&\x00-\x7f" } else { "" };
        self.atom(&format!("[{class}{limit}]"));
    }

    /// Notes so many code points of a class.
    fn count_folded(&mut self, code_points: u32) -> Parsed<()> {
        if self.flags.ignores_case {
            self.folded += code_points;
        }
        if self.folded > FOLDED_MAX { Err("it ignores the case in too many large classes") } else { Ok(()) }
    }

    /// For syntax that matches nothing itself. A repetition after it applies to the atom before it.
    fn separate(&mut self) {
        if self.previous == Previous::Repetition {
            self.previous = Previous::Atom;
        }
    }

    fn step(&mut self) -> Parsed<()> {
        let Flags { is_multiline, dot_matches_newline, .. } = self.flags;
        let fixed = [
            ("^", if is_multiline { "(?m:^)" } else { r"\A" }),
            ("$", if is_multiline { "(?m:$)" } else { r"\z" }),
            (r"\A", r"\A"),
            (r"\z", r"\z"),
            (r"\b", r"(?-u:\b)"),
            (r"\B", r"(?-u:\B)"),
        ];
        if let Some((_, atom)) = fixed.into_iter().find(|(syntax, _)| self.skip(syntax)) {
            self.atom(atom);
        } else if let Some((least, most)) = self.repetition()? {
            if self.previous != Previous::Atom {
                return Err("a repetition follows nothing, or another one");
            }
            let _is_lazy = self.skip("?");
            let most = most.map_or(String::new(), |most| most.to_string());
            self.push(&format!("{{{least},{most}}}"), Previous::Repetition);
        } else if self.skip(".") {
            self.class_atom(&negated_if(true, if dot_matches_newline { NOTHING } else { r"\n" }));
        } else if self.skip("(") {
            self.open_group()?;
        } else if self.skip(")") {
            self.flags = self.outer.pop().ok_or("a group is closed that is not open")?;
            self.push(")", Previous::Atom);
        } else if self.skip("|") {
            self.push("|", Previous::Nothing);
        } else if self.skip(r"\Q") {
            self.separate();
            let quoted = self.until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            quoted.chars().for_each(|letter| self.atom(&range(letter.into(), letter.into())));
        } else if self.skip("[") {
            let class = self.class()?;
            self.class_atom(&class);
        } else if let Some(class) = self.escaped_class()? {
            self.class_atom(&class);
        } else {
            let code_point = self.code_point()?;
            self.atom(&range(code_point, code_point));
        }
        Ok(())
    }

    /// The least and the most repetitions. A brace that begins none is a literal.
    fn repetition(&mut self) -> Parsed<Option<(u32, Option<u32>)>> {
        let signs = [("*", (0, None)), ("+", (1, None)), ("?", (0, Some(1)))];
        if let Some((_, counts)) = signs.into_iter().find(|(sign, _)| self.skip(sign)) {
            return Ok(Some(counts));
        }
        let number = |digits: &str| {
            let is_number = digits.bytes().all(|byte| byte.is_ascii_digit())
                && (digits.len() == 1 || digits.starts_with(|first| first != '0'));
            is_number.then(|| digits.parse().unwrap_or(u32::MAX))
        };
        let counted = self.rest.strip_prefix('{').and_then(|rest| {
            let (counts, rest) = rest.split_once('}')?;
            let (least, most) = counts.split_once(',').unwrap_or((counts, counts));
            Some((number(least)?, if most.is_empty() { None } else { Some(number(most)?) }, rest))
        });
        let Some((least, most, rest)) = counted else { return Ok(None) };
        self.rest = rest;
        match (least..=REPEATS_MAX).contains(&most.unwrap_or(least)) {
            true => Ok(Some((least, most))),
            false => Err("the counts of a repetition are out of order, or above 1000"),
        }
    }

    /// After an opening parenthesis, which may also just set flags.
    fn open_group(&mut self) -> Parsed<()> {
        let outer = self.flags;
        if self.skip("?P<") || self.skip("?<") {
            let is_word = |name: &&str| {
                !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_')
            };
            let name = self.until(">").filter(is_word);
            name.filter(|name| self.names.insert(name))
                .ok_or("the name of a group is invalid or repeated")?;
        } else if self.skip("?") && self.set_flags()? == ')' {
            self.separate();
            return Ok(());
        }
        self.outer.push(outer);
        self.push("(?:", Previous::Nothing);
        Ok(())
    }

    /// Returns the character that ends them.
    fn set_flags(&mut self) -> Parsed<char> {
        let (mut value, mut may_end) = (true, true);
        loop {
            let next = self.pop();
            match next {
                Some('i') => self.flags.ignores_case = value,
                Some('m') => self.flags.is_multiline = value,
                Some('s') => self.flags.dot_matches_newline = value,
                Some('U') => {}
                Some('-') if value => value = false,
                Some(end @ (':' | ')')) if may_end => return Ok(end),
                _ => return Err("a group has unknown flags, or looks around"),
            }
            may_end = next != Some('-');
        }
    }

    /// After an opening bracket.
    fn class(&mut self) -> Parsed<String> {
        let (negates, mut members) = (self.skip("^"), String::new());
        while members.is_empty() || !self.skip("]") {
            if self.rest.starts_with("[:")
                && let Some(named) = self.until(":]")
            {
                let name = named.get(2..).unwrap_or_default();
                if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
                    return Err("it names an unknown class");
                }
                members += &format!("[[:{name}:]]");
            } else if let Some(class) = self.escaped_class()? {
                members += &class;
            } else {
                let first = self.code_point()?;
                let last =
                    if !self.rest.starts_with("-]") && self.skip("-") { self.code_point()? } else { first };
                if last < first {
                    return Err("a range is out of order");
                }
                self.count_folded(last - first)?;
                members += &range(first, last);
            }
        }
        Ok(negated_if(negates, &members))
    }

    /// Perl's classes have only ASCII.
    fn escaped_class(&mut self) -> Parsed<Option<String>> {
        let perl = [(r"\d", r"\D", "0-9"), (r"\s", r"\S", r"\t\n\f\r "), (r"\w", r"\W", "0-9A-Za-z_")];
        for (plain, negated, class) in perl {
            let negates = self.skip(negated);
            if negates || self.skip(plain) {
                return Ok(Some(negated_if(negates, class)));
            }
        }
        let negates = self.skip(r"\P");
        if !negates && !self.skip(r"\p") {
            return Ok(None);
        }
        let name =
            if self.skip("{") { self.until("}").map(str::to_string) } else { self.pop().map(String::from) };
        let name = name.unwrap_or_default();
        self.count_folded(char::MAX.into())?;
        let (negates, name) =
            name.strip_prefix('^').map_or((negates, name.as_str()), |name| (!negates, name));
        match name {
            "Cs" => Ok(Some(negated_if(negates, NOTHING))),
            _ if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_') => {
                Ok(Some(negated_if(negates, &format!(r"\p{{{name}}}"))))
            }
            _ => Err("it names an unknown class"),
        }
    }

    /// A literal, which may be escaped.
    fn code_point(&mut self) -> Parsed<u32> {
        if !self.skip(r"\") {
            return self.pop().map(u32::from).ok_or("a class is not closed");
        }
        let octal = self.rest.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
        // Any other single digit would be a backreference.
        let code_point = if octal > 1 || self.rest.starts_with('0') {
            self.number(octal, 8)
        } else if self.skip("x{") {
            let length = self.rest.find('}');
            length.and_then(|length| self.number(length, 16)).filter(|_| self.skip("}"))
        } else {
            self.pop().and_then(|letter| match letter {
                'x' => self.number(2, 16),
                'a' => Some(7),
                't' => Some(9),
                'n' => Some(10),
                'v' => Some(11),
                'f' => Some(12),
                'r' => Some(13),
                _ => (!letter.is_ascii_alphanumeric()).then_some(letter.into()),
            })
        };
        code_point.filter(|code_point| *code_point <= char::MAX.into()).ok_or("an escape is unknown")
    }

    fn number(&mut self, length: usize, radix: u32) -> Option<u32> {
        let (digits, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        u32::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pattern, a name that it matches, and one that it does not.
    const SAMPLES: &[[&str; 3]] = &[
        [r"^\Qshop.\E.*", "shop.orders", "shop-other"],
        [r"\Qa.b", "a.b", "a-b"],
        [r"\Qab\E+", "abb", "abab"],
        [r"a|b", "b", "ab"],
        [r"a{,2}", "a{,2}", "aa"],
        [r"a{02}", "a{02}", "aa"],
        [r"a{2,3}?b{2,}", "aabbb", "abb"],
        [r"a+(?i)?", "", "A"],
        [r"(a(?i)b|c)d", "Cd", "CD"],
        [r"(?i)a(?-i:b)(?)", "Ab", "AB"],
        [r"(?P<1>a)(?<b>b)", "ab", "a"],
        [r"\141\x62\x{63}\_\<\0", "abc_<\0", "abc"],
        [r"[a&&b]", "&", "c"],
        [r"[]a[]", "[", "b"],
        [r"[a-c--/]", ".", "d"],
        [r"[\w-.]+", "a-b.c", "é"],
        [r"(?i)[^[:lower:]\d]", "-", "A"],
        [r"\pL\p{Ll}\PL\P{^Greek}\p{Any}", "Aa1αé", "AA1αé"],
        [r"[^\x{d800}\p{Cs}]é?", "a", "ab"],
        [r"\s", " ", "\x0b"],
        [r"a\b.\Bé", "a-é", "abé"],
        [r"(?ms)a$.^b", "a\nb", "a-b"],
        [r"(?i)\x{212a}[\x{17f}]\W", "kS-", "kSk"],
        [r"[\pL\pN._-]{1,249}", "shop.orders-1", "a b"],
        [r"(.{1,249}\.){1,20}x", "a.b.x", "a\n.x"],
    ];

    fn found(pattern: &str, names: &[&str]) -> Parsed<BTreeSet<String>> {
        filter(pattern, names.iter().map(|name| name.to_string()).collect(), Duration::from_secs(3600))
    }

    #[test]
    fn patterns_mean_what_they_do_in_re2j() {
        for [pattern, matching, other] in SAMPLES {
            assert!(translate(pattern, false).is_ok(), "{pattern}");
            assert_eq!(found(pattern, &[matching, other]), Ok([matching.to_string()].into()), "{pattern}");
        }
    }

    #[test]
    fn the_cost_of_a_pattern_is_bounded() {
        let refusal = |pattern: &str| found(pattern, &["a"]).unwrap_err();
        assert_eq!(refusal("((a{1000}){1000}){1000}"), "it is too large");
        for class in [r"\pL", r"[\0-\x{10ffff}]"] {
            assert!(refusal(&format!("(?i){}", class.repeat(100))).contains("too many large classes"));
        }
        assert_eq!(filter("a", vec!["a".to_string()], Duration::ZERO), Err("it takes too long"));
    }

    #[test]
    fn invalid_patterns_are_refused_unless_a_release_took_them() {
        for pattern in [
            "(",
            "a)|(b",
            "*",
            "[a",
            "[b-a]",
            r"\1",
            "a\\",
            "(?=a)",
            "(?-)",
            "a{2,1}",
            r"\p{Nope}",
            r"\x{110000}",
        ] {
            assert!(compile(pattern, true).is_err(), "{pattern}");
        }
        assert!(translate("(?x) a b", true).is_err() && compile("(?x) a b", true).unwrap().is_match(b"ab"));
    }

    #[test]
    fn fuzz_patterns() {
        let seeds: Vec<_> = SAMPLES.iter().map(|[pattern, ..]| *pattern).collect();
        lsfs_proof::fuzz_with_rounds(
            &seeds,
            lsfs_proof::budget("PROGLOG_FUZZ_ROUNDS", 1000, 20_000),
            |input| {
                let pattern = String::from_utf8_lossy(input);
                if let Ok(translated) = translate(&pattern, input.len().is_multiple_of(2)) {
                    // With a limit of 0, it is only parsed.
                    let parsed = RegexBuilder::new(&translated).size_limit(0).nest_limit(u32::MAX).build();
                    assert!(
                        !matches!(parsed, Err(regex::Error::Syntax(_))) || translated.contains(r"\p"),
                        "{pattern}"
                    );
                }
                if pattern.len() < 100 && !pattern.contains(r"\E") {
                    assert!(compile(&format!(r"\Q{pattern}\E"), false).unwrap().is_match(pattern.as_bytes()));
                }
            },
        );
    }
}
