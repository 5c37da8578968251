//! Kafka's `ssl.principal.mapping.rules`: from a certificate's subject to a principal.

use regex::{Regex, RegexBuilder};

use super::names::unescaped;

const RULES_MAX: usize = 100;
const COMPILED_BYTES_MAX: usize = 1 << 20;
const SYNTAX: &str =
    "expected DEFAULT or RULE:PATTERN/REPLACEMENT/ with an optional L or U, separated by commas";

/// The first rule whose pattern matches the whole subject decides.
#[derive(Clone, Debug)]
pub(super) struct MappingRules {
    rules: Vec<MappingRule>,
    /// Whether a subject that no rule matches is its own principal.
    has_default: bool,
}

#[derive(Clone, Debug)]
struct MappingRule {
    anchored: Regex,
    pattern: Regex,
    replacement: Vec<Piece>,
    convert_case: fn(&str) -> String,
}

#[derive(Clone, Debug)]
enum Piece {
    Literal(char),
    Group(usize),
}

impl MappingRules {
    pub(super) fn parse(text: &str) -> Result<MappingRules, String> {
        let (mut rules, mut has_default, mut rest) = (Vec::new(), false, text.trim());
        while !rest.is_empty() {
            let invalid = move || format!("{rest:?}: {SYNTAX}");
            if let Some(body) = rest.strip_prefix("RULE:") {
                let (pattern, body) = split_at_slash(body).ok_or_else(invalid)?;
                let (replacement, body) = split_at_slash(body).ok_or_else(invalid)?;
                let (case, next) = body.split_once(',').unwrap_or((body, ""));
                let rule = MappingRule::new(pattern, replacement, case.trim())?;
                rules.extend((!has_default).then_some(rule));
                rest = next.trim_start();
            } else {
                let (word, next) = rest.split_once(',').unwrap_or((rest, ""));
                match word.trim() {
                    "DEFAULT" => has_default = true,
                    "" => {}
                    _ => return Err(invalid()),
                }
                rest = next.trim_start();
            }
            if rules.len() > RULES_MAX {
                return Err(format!("at most {RULES_MAX} rules are possible"));
            }
        }
        if rules.is_empty() && !has_default {
            return Err(SYNTAX.to_string());
        }
        Ok(MappingRules { rules, has_default })
    }

    /// `None` if no rule matches.
    pub(super) fn apply(&self, subject: &str) -> Option<String> {
        match self.rules.iter().find(|rule| rule.anchored.is_match(subject)) {
            Some(rule) => Some((rule.convert_case)(&rule.replace_all(subject))),
            None => self.has_default.then(|| subject.to_string()),
        }
    }
}

impl MappingRule {
    fn new(pattern: &str, replacement: &str, case: &str) -> Result<MappingRule, String> {
        let convert_case: fn(&str) -> String = match case {
            "" => str::to_string,
            "L" => str::to_lowercase,
            "U" => str::to_uppercase,
            _ => return Err(format!("{case:?}: {SYNTAX}")),
        };
        let compile = |text: &str| {
            let built = RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).build();
            built.map_err(|error| format!("the pattern {pattern:?} cannot be used: {error}"))
        };
        let translated = from_java(pattern);
        let (pattern, anchored) = (compile(&translated)?, compile(&format!(r"\A(?:{translated})\z"))?);
        let replacement = parse_replacement(replacement, &pattern)
            .ok_or_else(|| format!("{replacement:?} has a $ that names no group of its pattern"))?;
        Ok(MappingRule { anchored, pattern, replacement, convert_case })
    }

    /// Unlike [`Regex::replace_all`], Java also replaces an empty match right after another match.
    fn replace_all(&self, subject: &str) -> String {
        let (mut name, mut copied, mut from) = (String::new(), 0, 0);
        while from <= subject.len()
            && let Some(groups) = self.pattern.captures_at(subject, from)
            && let Some(found) = groups.get(0)
        {
            name.push_str(&subject[copied..found.start()]);
            for piece in &self.replacement {
                match *piece {
                    Piece::Literal(letter) => name.push(letter),
                    Piece::Group(number) => {
                        name.push_str(groups.get(number).map_or("", |group| group.as_str()))
                    }
                }
            }
            (copied, from) = (found.end(), found.end());
            if found.is_empty() {
                from += subject[copied..].chars().next().map_or(1, char::len_utf8);
            }
        }
        name + &subject[copied..]
    }
}

fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let (at, _) = unescaped(text).find(|(_, letter)| *letter == '/')?;
    Some((&text[..at], &text[at + 1..]))
}

/// Rewrites the escapes that mean something else in Java, whose classes are ASCII only.
fn from_java(pattern: &str) -> String {
    let (mut translated, mut letters) = (String::new(), pattern.chars());
    while let Some(letter) = letters.next() {
        match if letter == '\\' { letters.next() } else { None } {
            Some('d') => translated.push_str("[[:digit:]]"),
            Some('D') => translated.push_str("[[:^digit:]]"),
            Some('s') => translated.push_str("[[:space:]]"),
            Some('S') => translated.push_str("[[:^space:]]"),
            Some('w') => translated.push_str("[[:word:]]"),
            Some('W') => translated.push_str("[[:^word:]]"),
            Some(bracket @ ('<' | '>')) => translated.push(bracket),
            Some(escaped) => translated.extend([letter, escaped]),
            None => translated.push(letter),
        }
    }
    translated
}

/// Reads `$1`, `${name}` and backslash escapes.
fn parse_replacement(text: &str, pattern: &Regex) -> Option<Vec<Piece>> {
    let (mut pieces, mut letters) = (Vec::new(), text.chars());
    while let Some(letter) = letters.next() {
        let rest = letters.as_str();
        pieces.push(match (letter, rest.strip_prefix('{')) {
            ('\\', _) => Piece::Literal(letters.next()?),
            ('$', Some(named)) => {
                let (name, after) = named.split_once('}')?;
                letters = after.chars();
                Piece::Group(pattern.capture_names().position(|known| known == Some(name))?)
            }
            ('$', None) => {
                // The longest run of digits that is a group counts. Kafka keeps any other number as text.
                let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
                let group = (1..=digits).rev().find_map(|end| {
                    let number = rest[..end].parse::<usize>().ok()?;
                    (number < pattern.captures_len()).then_some((number, end))
                });
                match group {
                    Some((number, end)) => {
                        letters = rest[end..].chars();
                        Piece::Group(number)
                    }
                    None if digits > 0 && pattern.captures_len() > 1 => Piece::Literal('$'),
                    None => return None,
                }
            }
            _ => Piece::Literal(letter),
        });
    }
    Some(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBJECT: &str = "CN=Shop,OU=Büro";
    const MAPPED: [(&str, Option<&str>); 10] = [
        ("DEFAULT,RULE:^.*$/x/", Some(SUBJECT)),
        ("RULE:^CN=(.*?),OU=.*$/$1/L", Some("shop")),
        ("RULE:^x$/y/ ,\n RULE:^CN=(.*),OU=(.*)$/$1_at_$2/U, DEFAULT,", Some("SHOP_AT_BÜRO")),
        ("RULE:CN=Shop/x/", None),
        ("RULE:CN=Shop/x/,DEFAULT", Some(SUBJECT)),
        (r"RULE:^CN=(?<cn>[\w\/]+)\,.*$/a\/${cn}\$/", Some("a/Shop$")),
        (r"RULE:^.*,OU=(\w+)$/$1/", None),
        ("RULE:^CN=(.*),.*$/$12@$4/", Some("Shop2@$4")),
        ("RULE:.*/x/", Some("xx")),
        ("RULE:CN=(.*?)/$1/", Some("Shop,OU=Büro")),
    ];

    #[test]
    fn subjects_are_mapped_as_in_kafka() {
        for (rules, expected) in MAPPED {
            assert_eq!(MappingRules::parse(rules).unwrap().apply(SUBJECT).as_deref(), expected, "{rules}");
        }
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for rules in [
            ",",
            "default",
            "DEFAULT/L",
            "RULE:a/b",
            "RULE:a/b/LU",
            "RULE:(?=a)/b/",
            "RULE:a)(b/c/",
            "RULE:a/$1/",
            "RULE:(a)/$/",
        ] {
            assert!(MappingRules::parse(rules).is_err(), "{rules}");
        }
    }

    #[test]
    fn fuzz_mapping_rules() {
        lsfs_proof::fuzz_with_rounds(&MAPPED.map(|(rules, _)| rules), 1000, |input| {
            if let Ok(rules) = MappingRules::parse(&String::from_utf8_lossy(input)) {
                assert!(rules.apply(SUBJECT).is_some() || !rules.has_default);
            }
        });
    }
}
