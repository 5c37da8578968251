//! Which records somebody wants to see: words, or an expression in CEL. docs/console.md has the language.
//!
//! **Invariants.** A filter runs no code of its author's. On one record it takes bounded memory, and bounded time.

mod compare;
mod dialect;
mod escapes;
mod words;

use std::collections::HashMap;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators};
use cel::common::types::CelBool;
use cel::common::value::CowVal;
use cel::context::VariableResolver;
use cel::extractors::This;
use cel::parser::PrattParser;
use cel::{Context, ExecutionError, IdedExpr, Value};
use proglog_schema::read_exactly;
use proglog_wire::batch::{BatchHeader, Record};
use regex::bytes::{Regex, RegexBuilder};

use compare::{Number, texts_equal};
use escapes::spellings;
use words::Words;

pub(crate) use compare::binary_integer;

const TEXT_BYTES_MAX: usize = 1000;
const DEPTH_MAX: u16 = 48;
/// Each `+` may add a copy of the value.
const SUMS_MAX: usize = 4;
/// An expression works on copies, so it does not see larger records.
const RECORD_BYTES_MAX: usize = 8 << 20;
/// Nor the fields of a value that may have more parts: each takes up to 700 bytes.
const JSON_PARTS_MAX: usize = 20_000;
/// The size of a compiled pattern. A match cannot be stopped, and at worst takes as long as that size times the length of the text.
const PATTERN_BYTES_MAX: usize = 256 << 10;
const MATCH_WORK_MAX: usize = 1 << 31;
/// The loops and matches of an expression end after this time with one record.
const TIME_MAX: Duration = Duration::from_millis(250);
/// Programs on Windows often write this before JSON.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Names that no expression can have: the value and the key as JSON, and whether there is time left.
const JSON: &str = "@json";
const KEY_JSON: &str = "@key";
const IN_TIME: &str = "@in_time";
/// The key where it is compared with a number.
const NUMERIC_KEY: &str = "@numeric_key";

/// A record, as a filter sees it.
#[derive(Clone, Debug, Default)]
pub struct Candidate<'a> {
    /// Its partition.
    pub partition: i32,
    /// Its number there.
    pub offset: i64,
    /// Milliseconds since 1970.
    pub timestamp: i64,
    /// Its key, if it has one.
    pub key: Option<&'a [u8]>,
    /// Its value, if it has one.
    pub value: Option<&'a [u8]>,
    /// Names and values that go with it.
    pub headers: Vec<(&'a [u8], Option<&'a [u8]>)>,
}

impl<'a> Candidate<'a> {
    /// A record of a batch, with its first `headers_max` headers.
    pub(crate) fn in_batch(
        partition: i32,
        batch: &BatchHeader,
        record: Record<'a>,
        headers_max: usize,
    ) -> Self {
        Candidate {
            partition,
            offset: batch.offset_of(&record),
            timestamp: batch.timestamp_of(&record),
            key: record.key,
            value: record.value,
            headers: record.headers.take(headers_max).map(|header| (header.key, header.value)).collect(),
        }
    }
}

/// Why a filter says neither yes nor no.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterFault {
    /// It does not fit this record, which lacks a field or has another type there. Others may match.
    #[error("{0}")]
    Unfit(String),
    /// It must not be tried on more records.
    #[error("the filter was stopped: it takes more than {} ms for one record", TIME_MAX.as_millis())]
    TooSlow,
}

/// A condition on records.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct Filter(Kind);

impl TryFrom<String> for Filter {
    type Error = String;

    fn try_from(text: String) -> Result<Filter, String> {
        text.parse()
    }
}

#[derive(Clone, Debug)]
enum Kind {
    /// Each must be somewhere in the record.
    Words(Words),
    /// `key == CONSTANT`, the most common expression, needs no interpreter.
    KeyText(String),
    KeyNumber(Number),
    Expression(Arc<Expression>),
}

impl Kind {
    fn of(expression: Expression) -> Kind {
        if let Expr::Call(CallExpr { func_name, args, .. }) = &expression.tree.expr
            && compare::replacement_of(operators::EQUALS) == Some(func_name.as_str())
            && let [left, right] = &args[..]
            && let (Expr::Ident(name), Expr::Literal(constant)) = (&left.expr, &right.expr)
        {
            match (name.as_str(), constant) {
                ("key", LiteralValue::String(text)) => return Kind::KeyText(text.inner().to_string()),
                (NUMERIC_KEY, LiteralValue::Int(number)) => return Kind::KeyNumber(Number::Int(*number)),
                _ => {}
            }
        }
        Kind::Expression(Arc::new(expression))
    }
}

#[derive(Debug, Default)]
struct Expression {
    tree: IdedExpr,
    /// The variables that it reads.
    names: Vec<String>,
    /// What it gives to `matches`.
    patterns: Arc<HashMap<String, Pattern>>,
    /// One of its constants is a fraction, so those of a record must be read to their last bit, which is slower.
    has_fraction: bool,
}

#[derive(Debug)]
struct Pattern {
    regex: Regex,
    text_bytes_max: usize,
}

impl Pattern {
    /// The library does not tell the size of a pattern, but whether it is below a limit.
    fn new(text: &str) -> Result<Pattern, String> {
        let mut bytes = 1 << 10;
        loop {
            match RegexBuilder::new(text).size_limit(bytes).build() {
                Ok(regex) => return Ok(Pattern { regex, text_bytes_max: MATCH_WORK_MAX / bytes }),
                Err(regex::Error::CompiledTooBig(_)) if bytes < PATTERN_BYTES_MAX => bytes *= 4,
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Filter, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("the filter has {} bytes, and may have {TEXT_BYTES_MAX}", text.len()));
        }
        let phrase = text.trim().strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let words = match phrase.filter(|phrase| !phrase.contains('"')) {
            Some(phrase) => vec![phrase],
            None if text.contains(['=', '<', '>', '(', '[', '&', '|']) || text.trim().starts_with('!') => {
                return Ok(Filter(Kind::of(Expression::parse(text)?)));
            }
            None => text.split_whitespace().collect(),
        };
        Ok(Filter(Kind::Words(Words::new(&words)?)))
    }
}

impl Filter {
    /// Whether a record is wanted.
    ///
    /// # Errors
    /// See [`FilterFault`].
    pub fn matches(&self, record: &Candidate<'_>) -> Result<bool, FilterFault> {
        let headers = record.headers.iter().flat_map(|(name, value)| [Some(*name), *value]);
        let parts = [record.value, record.key].into_iter().chain(headers).flatten();
        match &self.0 {
            Kind::Words(words) => Ok(words.occur_in(parts)),
            Kind::KeyText(text) => {
                Ok(record.key.is_some_and(|key| texts_equal(&String::from_utf8_lossy(key), text)))
            }
            Kind::KeyNumber(number) => Ok(record
                .key
                .and_then(Number::of_key)
                .is_some_and(|key| key.as_val().equals(number.as_val()))),
            Kind::Expression(_) if parts.clone().map(<[u8]>::len).sum::<usize>() > RECORD_BYTES_MAX => {
                Err(FilterFault::Unfit(format!(
                    "expressions are tried on records of at most {RECORD_BYTES_MAX} bytes"
                )))
            }
            Kind::Expression(expression) => expression.matches(record),
        }
    }

    /// Whether a record's value need not be decoded for the filter.
    pub(crate) fn reads_only_key(&self) -> bool {
        matches!(self.0, Kind::KeyText(_) | Kind::KeyNumber(_))
    }

    /// Like [`Filter::matches`], with the JSON that a schema has made of key and value. A plain string loses its quotes, as text without a schema has none.
    #[doc(hidden)]
    pub fn matches_decoded(
        &self,
        stored: &Candidate<'_>,
        json: [Option<&str>; 2],
    ) -> Result<bool, FilterFault> {
        if json == [None, None] {
            return self.matches(stored);
        }
        let bare =
            json.map(|json| serde_json::from_str::<String>(json.filter(|it| it.starts_with('"'))?).ok());
        let [key, value] = [0, 1].map(|at| bare[at].as_deref().or(json[at]).map(str::as_bytes));
        self.matches(&Candidate { key: key.or(stored.key), value: value.or(stored.value), ..stored.clone() })
    }
}

/// What is learned of an expression on the way through it.
#[derive(Default)]
struct Checked {
    sums: usize,
    /// The variable of a loop has the name `key`, which then does not mean the record's.
    hides_key: bool,
    has_fraction: bool,
    names: Vec<String>,
    patterns: HashMap<String, Pattern>,
}

impl Checked {
    /// Refuses what could take memory without bound, and has each loop ask for the time.
    fn walk(&mut self, node: &mut IdedExpr, depth: u16) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!("the filter has more than {DEPTH_MAX} levels"));
        }
        let was_hidden = self.hides_key;
        let is_constant = |node: &IdedExpr| node.references().variables().is_empty();
        let inner: Vec<&mut IdedExpr> = match &mut node.expr {
            Expr::Literal(constant) => {
                self.has_fraction |= is_fraction(constant);
                Vec::new()
            }
            Expr::Ident(name) => {
                if self.hides_key && (name == KEY_JSON || name == NUMERIC_KEY) {
                    *name = "key".to_string();
                }
                self.names.push(name.clone());
                Vec::new()
            }
            Expr::Select(select) => vec![as_json(&mut select.operand)],
            Expr::Call(call) => {
                self.note(call)?;
                loosen(call);
                call.target.as_deref_mut().into_iter().chain(&mut call.args).collect()
            }
            Expr::List(list) if list.elements.iter().all(is_constant) => list.elements.iter_mut().collect(),
            Expr::Map(map) => {
                let mut inner = Vec::new();
                for entry in &mut map.entries {
                    match &mut entry.expr {
                        EntryExpr::MapEntry(entry)
                            if is_constant(&entry.key) && is_constant(&entry.value) =>
                        {
                            inner.extend([&mut entry.key, &mut entry.value]);
                        }
                        _ => return Err("a map in a filter can have only constants".to_string()),
                    }
                }
                inner
            }
            Expr::Comprehension(each) if !matches!(each.accu_init.expr, Expr::List(_)) => {
                self.walk(as_json(&mut each.iter_range), depth + 1)?;
                self.hides_key |= each.iter_var == "key";
                let args = vec![name(IN_TIME), std::mem::take(&mut each.loop_cond)];
                each.loop_cond.expr =
                    Expr::Call(CallExpr { func_name: operators::LOGICAL_AND.into(), target: None, args });
                vec![&mut each.loop_step]
            }
            Expr::List(_) => return Err("a list in a filter can have only constants".to_string()),
            Expr::Comprehension(_) => {
                return Err(
                    "a filter has no map() or filter(); use exists(), exists_one() or all()".to_string()
                );
            }
            Expr::Struct(_) | Expr::Unspecified => {
                return Err("a filter cannot construct messages".to_string());
            }
        };
        inner.into_iter().try_for_each(|node| self.walk(node, depth + 1))?;
        self.hides_key = was_hidden;
        Ok(())
    }

    fn note(&mut self, call: &mut CallExpr) -> Result<(), String> {
        match (call.func_name.as_str(), &mut call.args[..]) {
            (operators::ADD, _) if self.sums == SUMS_MAX => {
                return Err(format!("a filter may have {SUMS_MAX} sums"));
            }
            (operators::ADD, _) => self.sums += 1,
            (operators::INDEX, [within, _]) | (operators::IN, [_, within]) => drop(as_json(within)),
            ("matches", [.., IdedExpr { expr: Expr::Literal(LiteralValue::String(pattern)), .. }]) => {
                self.patterns.insert(pattern.inner().to_string(), Pattern::new(pattern.inner())?);
            }
            ("matches", _) => return Err("matches() takes a pattern in quotes".to_string()),
            _ => {}
        }
        Ok(())
    }
}

fn is_fraction(constant: &LiteralValue) -> bool {
    match constant {
        LiteralValue::String(text) => text.inner().contains('.') && text.inner().parse::<f64>().is_ok(),
        other => matches!(other, LiteralValue::Double(_)),
    }
}

/// Replaces CEL's strict comparisons with those of `compare`.
fn loosen(call: &mut CallExpr) {
    let is_variable =
        |node: &IdedExpr, wanted: &str| matches!(&node.expr, Expr::Ident(name) if name == wanted);
    let is_number = |node: &IdedExpr| {
        matches!(
            node.expr,
            Expr::Literal(LiteralValue::Int(_) | LiteralValue::UInt(_) | LiteralValue::Double(_))
        )
    };
    let is_numeric = |node: &IdedExpr| match &node.expr {
        Expr::List(list) => list.elements.iter().all(is_number),
        _ => is_number(node),
    };
    if let Some(replacement) = compare::replacement_of(&call.func_name) {
        call.func_name = replacement.to_string();
        if call.args.iter().any(is_numeric)
            && let Some(key) = call.args.iter_mut().find(|node| is_variable(node, "key"))
        {
            *key = name(NUMERIC_KEY);
        }
    } else if call.func_name == "contains"
        && call.args.len() == 1
        && let Some(whole) = call.target.take_if(|it| is_variable(it, "key") || is_variable(it, "value"))
    {
        call.func_name = compare::CONTAINS.to_string();
        call.args.insert(0, *whole);
    }
}

fn name(name: &str) -> IdedExpr {
    IdedExpr { id: 0, expr: Expr::Ident(name.to_string()) }
}

/// `key` and `value` are text, except where something is looked for inside of them.
fn as_json(node: &mut IdedExpr) -> &mut IdedExpr {
    match &node.expr {
        Expr::Ident(part) if part == "value" => *node = name(JSON),
        Expr::Ident(part) if part == "key" => *node = name(KEY_JSON),
        _ => {}
    }
    node
}

/// Answers the loops of an expression.
struct Clock {
    begun: Instant,
    is_over: AtomicBool,
}

impl Clock {
    fn is_in_time(&self) -> bool {
        let is_over = self.begun.elapsed() > TIME_MAX;
        self.is_over.store(is_over, Ordering::Relaxed);
        !is_over
    }
}

impl VariableResolver for Clock {
    fn resolve<'b>(&'b self, variable: &str) -> Option<CowVal<'b, 'b>> {
        (variable == IN_TIME).then(|| CowVal::owned(CelBool::from(self.is_in_time())))
    }
}

impl Expression {
    fn parse(text: &str) -> Result<Expression, String> {
        let text = dialect::standardize(text);
        let mut tree = PrattParser::new().max_recursion_depth(DEPTH_MAX).parse(&text).map_err(|wrong| {
            let first = wrong.errors.first().map(|error| (error.pos.1.max(1), error.msg.as_str()));
            let (column, reason) = first.unwrap_or((1, "it is empty"));
            let reason = reason.trim_start_matches("Syntax error: ");
            format!("the filter is wrong at character {column}: {reason}. Expressions have ==, !=, && and ||; to look for this very text, put it in double quotes")
        })?;
        let mut checked = Checked::default();
        checked.walk(&mut tree, 0)?;
        checked.names.sort();
        checked.names.dedup();
        checked
            .names
            .retain(|name| [JSON, KEY_JSON, NUMERIC_KEY].contains(&name.as_str()) || !name.starts_with('@'));
        let Checked { names, patterns, has_fraction, .. } = checked;
        Ok(Expression { tree, names, patterns: Arc::new(patterns), has_fraction })
    }

    /// A key or value as JSON, or why it cannot be read as such.
    fn json_of(&self, part: Option<&[u8]>) -> Result<serde_json::Value, String> {
        let bytes = part.unwrap_or_default();
        if bytes.iter().filter(|byte| b",[{".contains(byte)).count() > JSON_PARTS_MAX {
            return Err(format!("it has over {JSON_PARTS_MAX} commas and brackets"));
        }
        let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
        let text = text.trim_start_matches(BYTE_ORDER_MARK);
        match self.has_fraction {
            true => read_exactly(text),
            false => serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}")),
        }
    }

    fn matches(&self, record: &Candidate<'_>) -> Result<bool, FilterFault> {
        static FUNCTIONS: LazyLock<Arc<cel::Env>> = LazyLock::new(|| Arc::new(compare::environment()));

        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let json = std::cell::LazyCell::new(|| self.json_of(record.value));
        let clock = Arc::new(Clock { begun: Instant::now(), is_over: AtomicBool::new(false) });
        let mut context = Context::with_env(Arc::clone(&FUNCTIONS));
        context.set_variable_resolver(&*clock);
        if !self.patterns.is_empty() {
            // That of the library would compile its pattern for each record.
            let (patterns, clock) = (Arc::clone(&self.patterns), Arc::clone(&clock));
            let matches =
                move |This(text): This<Arc<String>>, pattern: Arc<String>| match patterns.get(&*pattern) {
                    Some(Pattern { text_bytes_max: most, .. }) if text.len() > *most => {
                        Err(ExecutionError::function_error(
                            "matches",
                            format!("this pattern is tried on at most {most} bytes"),
                        ))
                    }
                    Some(pattern) if clock.is_in_time() => {
                        Ok(spellings(text.as_bytes()).any(|text| pattern.regex.is_match(&text)))
                    }
                    _ => Ok(false),
                };
            context
                .add_function("matches", matches)
                .map_err(|error| FilterFault::Unfit(error.to_string()))?;
        }
        for name in &self.names {
            let value: Option<Value> = match name.as_str() {
                "key" => Some(record.key.map(text).into()),
                "value" => Some(record.value.map(text).into()),
                "offset" => Some(record.offset.into()),
                "partition" => Some(i64::from(record.partition).into()),
                "time" => Some(record.timestamp.into()),
                "headers" => {
                    let pairs = record.headers.iter().map(|(name, value)| (text(name), value.map(text)));
                    Some(pairs.collect::<HashMap<_, _>>().into())
                }
                NUMERIC_KEY => Some(match record.key.and_then(Number::of_key) {
                    Some(Number::Int(number)) => Value::Int(*number.inner()),
                    Some(Number::UInt(number)) => Value::UInt(*number.inner()),
                    Some(Number::Double(number)) => Value::Float(*number.inner()),
                    None => record.key.map(text).into(),
                }),
                KEY_JSON => self.json_of(record.key).as_ref().ok().map(value_of),
                JSON => json.as_ref().ok().map(value_of),
                field => json.as_ref().ok().and_then(|json| json.get(field)).map(value_of),
            };
            if let Some(value) = value {
                context.add_variable_from_value(name, value);
            }
        }
        let unfit = |reason: String| Err(FilterFault::Unfit(format!("{reason:.200}")));
        let no_field = |name: &str| format!("there is no field or function {name}; text needs quotes");
        let is_object = record.value.is_some_and(|value| value.trim_ascii_start().starts_with(b"{"));
        match context.resolve(&self.tree) {
            _ if clock.is_over.load(Ordering::Relaxed) => Err(FilterFault::TooSlow),
            Ok(Value::Bool(matches)) => Ok(matches),
            Ok(other) => unfit(format!("the filter gives {}, not true or false", other.type_of())),
            Err(ExecutionError::UndeclaredReference(name)) if name.starts_with(KEY_JSON) => {
                unfit("the key is not JSON".to_string())
            }
            Err(ExecutionError::UndeclaredReference(name)) => unfit(match &*json {
                Err(reason) if is_object => format!("no field of the value can be read: {reason}"),
                _ if name.starts_with(JSON) => "the value is not JSON".to_string(),
                _ => no_field(&name),
            }),
            Err(ExecutionError::NoSuchKey(name)) => unfit(no_field(&name)),
            Err(ExecutionError::FunctionError { function, message }) if function.starts_with('@') => {
                unfit(message)
            }
            Err(error) => unfit(error.to_string()),
        }
    }
}

/// Its depth is bounded by the parser.
fn value_of(json: &serde_json::Value) -> Value {
    use serde_json::Value as Json;
    match json {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(signed), _) => Value::Int(signed),
            (None, Some(unsigned)) => Value::UInt(unsigned),
            (None, None) => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(text) => text.as_str().into(),
        Json::Array(items) => Value::List(Arc::new(items.iter().map(value_of).collect())),
        Json::Object(fields) => fields
            .iter()
            .map(|(name, field)| (name.clone(), value_of(field)))
            .collect::<HashMap<_, _>>()
            .into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: &str =
        r#"{"status": "failed", "amount": 100.5, "items": [{"sku": "A-1", "count": 2}], "a b": 1, "key": 7}"#;

    fn apply(filter: &str, value: &str) -> Result<bool, String> {
        let headers = vec![(&b"trace"[..], Some(&b"4bf"[..]))];
        let record = Candidate {
            partition: 3,
            offset: 9,
            timestamp: 1000,
            key: Some(b"o-1"),
            value: Some(value.as_bytes()),
            headers,
        };
        filter.parse::<Filter>()?.matches(&record).map_err(|fault| fault.to_string())
    }

    #[test]
    fn words_and_expressions_choose_records() {
        for (filter, is_wanted) in [
            ("", true),
            ("FAILED o-1 4bf", true),
            ("failed paid", false),
            ("fail.d", false),
            (r#""[{""#, true),
            (r#""failed status""#, false),
            (r#"status == "failed" && amount > 100"#, true),
            (r#""failed" == status && amount > 101"#, false),
            (r#"key == "o-1" && value.key == 7 && value["a b"] == 1"#, true),
            ("offset == 9 && partition == 3 && time < 1001", true),
            (r#"headers.trace == "4bf" && !("span" in headers)"#, true),
            (r#"value.contains("A-1") && value.matches("am.unt") && !key.matches("^1")"#, true),
            ("items.exists(item, item.count > 1) && items.all(item, item.sku in ['A-1'])", true),
            ("items.exists_one(item, item.count > 2)", false),
            ("has(value.reason) || 'reason' in value", false),
            ("missing == 1 || status == 'failed'", true),
        ] {
            assert_eq!(apply(filter, ORDER), Ok(is_wanted), "{filter}");
        }
    }

    #[test]
    fn a_string_literal_may_have_line_breaks() {
        for filter in [
            "value == 'a\\\\\nb\"'",
            "value == \"a\\\\\nb\\\"\"",
            "value == r'a\\\nb\"'",
            "value == '''a\\\\\nb\"''' // it's\n && r'\\' != '\r'",
            "value\x0B!=\x0B'' && '\x0B'.matches('\\\\v')",
        ] {
            assert_eq!(apply(filter, "a\\\nb\""), Ok(true), "{filter}");
        }
        assert!(apply("value == '''a\n'", "").is_err());
    }

    #[test]
    fn unary_operators_may_be_mixed() {
        for filter in [
            "!!-amount == -100.5",
            "-!!amount < 0 && - ! // a + \n ! offset == -9",
            "!--has(value.reason) && !--!has(value.status)",
            "offset -!!-1 == 10 && offset // +\n -!!-1 == 10 && (offset) - !!1 == 8",
            "9 in-!!-[9]",
            "!-amount || offset == 9",
            "1 / -!amount > 0 || '!-' == '!' + \"-\"",
        ] {
            assert_eq!(apply(filter, ORDER), Ok(true), "{filter}");
        }
        for filter in ["!-amount", "-!true == 1", "1 - -!-offset == 10"] {
            assert!(filter.parse::<Filter>().is_ok() && apply(filter, ORDER).is_err(), "{filter}");
        }
        for filter in ["offset !!- 1 == 8", "offset !--= 1", "size(!--!)", "!-"] {
            assert!(filter.parse::<Filter>().is_err(), "{filter}");
        }
    }

    #[test]
    fn only_what_can_be_a_key_is_looked_up_in_a_map() {
        let row = r#"{"coupon": null, "tags": [], "n": 1, "price": 1.5, "paid": true, "sku": "a"}"#;
        for field in ["coupon", "tags"] {
            let fault = apply(&format!("!({field} in {{'a': 1}})"), row).unwrap_err();
            assert!(fault.contains("cannot be the key of a map"), "{fault}");
        }
        let filter =
            "sku in {'a': 1} && n in {1: 1} && 1u in {1: 1} && !(price in {1: 1}) && paid in {true: 1}";
        assert_eq!(apply(filter, row), Ok(true));
        assert_eq!(apply("coupon in [null]", row), Ok(true));
    }

    #[test]
    fn cells_are_compared_as_what_they_spell() {
        let row = r#"{"id": "1002", "price": " 9.50", "cost": "10", "paid": "TRUE", "n": 7, "day": "2027-01-03", "ids": ["4"]}"#;
        for (filter, is_wanted) in [
            ("id == 1002 && 1002.0 == id && id in [1, 1002] && 4 in ids", true),
            ("id != 1002 || id == 100 || id == '01002' || day == 2027", false),
            ("id > 999 && price <= 9.5 && price < cost && cost > '9'", true),
            ("paid == true && paid != false && n == '7' && n < '10'", true),
            ("day > '2027' && day < '2027-02' && type(id) == string", true),
        ] {
            assert_eq!(apply(filter, row), Ok(is_wanted), "{filter}");
        }
        assert_eq!(
            apply("day > 5", row).unwrap_err(),
            r#"the text "2027-01-03" cannot be compared with int"#
        );
    }

    #[test]
    fn unsigned_integers_keep_their_last_digit() {
        let row = r#"{"id": 18446744073709551614, "cell": "18446744073709551614"}"#;
        for field in ["id", "cell"] {
            for (condition, is_wanted) in [
                ("== 18446744073709551614u", true),
                ("== '18446744073709551614'", true),
                ("== 18446744073709551615u", false),
                ("== '18446744073709551613'", false),
                ("< 18446744073709551615u", true),
                ("> -1", true),
            ] {
                assert_eq!(apply(&format!("{field} {condition}"), row), Ok(is_wanted), "{field} {condition}");
            }
        }
    }

    #[test]
    fn escapes_hide_no_text() {
        let value =
            r#"{"city": "Z\u00fcrich \ud83d\ude00", "url": "a\/b", "inner": "{\"to\": \"K\\u00f6ln\"}"}"#;
        for filter in [
            "zürich 😀 a/b Köln",
            "u00fc",
            r#""Zürich 😀""#,
            "value.contains('Köln')",
            "value.matches('Zür+')",
        ] {
            assert_eq!(apply(filter, value), Ok(true), "{filter}");
        }
        assert_eq!(apply("Zurich", value), Ok(false));
    }

    #[test]
    fn keys_match_in_each_spelling_with_and_without_the_interpreter() {
        let cases: [(&str, Option<&[u8]>, bool); 10] = [
            ("key == 77", Some(b"77"), true),
            ("key == 77", Some(br#""77""#), true),
            ("key == 77", Some(&[0, 0, 0, 77]), true),
            ("key == -2", Some(&(-2i64).to_be_bytes()), true),
            ("key in [5, 77]", Some(&77i64.to_be_bytes()), true),
            ("key == 1633771873", Some(b"aaaa"), false),
            ("key == 77", None, false),
            ("key == '77'", Some(b"077"), false),
            ("key == 'ü'", Some(br#""\u00fc""#), true),
            ("key == ''", None, false),
        ];
        for (text, key, is_wanted) in cases {
            for text in [text.to_string(), format!("{text} && true")] {
                let record = Candidate { key, ..Candidate::default() };
                assert_eq!(text.parse::<Filter>().unwrap().matches(&record), Ok(is_wanted), "{text} {key:?}");
            }
        }
        assert!(
            ["key == 77", "key == 'a'"].iter().all(|text| text.parse::<Filter>().unwrap().reads_only_key())
        );
    }

    #[test]
    fn what_is_wrong_is_said() {
        let (deep, long) =
            (format!("{}1{} == 1", "[".repeat(400), "]".repeat(400)), format!("a{} > 1", ".b".repeat(400)));
        for (filter, value, words) in [
            ("status = 1", ORDER, "at character 8"),
            ("status == ", ORDER, "at character"),
            ("state == 1", ORDER, "no field or function state"),
            ("value.status == 1", "[[[", "not JSON"),
            ("size(items)", ORDER, "gives int"),
            ("value.matches('(')", ORDER, "unclosed"),
            ("value.matches(key)", ORDER, "in quotes"),
            ("items.map(a, value) == []", ORDER, "no map()"),
            ("[value, value] == []", ORDER, "only constants"),
            ("value+value+value+value+value+value+value+value+value+value == ''", ORDER, "4 sums"),
            (&deep, ORDER, "wrong at"),
            ("size(n) > 0", &format!("{{\"n\": {:?}}}", [0; 30_000]), "no field"),
            ("value == ''", &"x".repeat(9 << 20), "at most"),
            (r"value.matches('(?s)e.{200}#')", &"ä".repeat(500_000), "tried on at most"),
            (&"a ".repeat(17), ORDER, "16 words"),
            (&long, ORDER, "levels"),
            (&"(".repeat(1001), ORDER, "1001 bytes"),
            ("a == 1", &"[".repeat(100_000), "no field"),
        ] {
            let said = apply(filter, value).unwrap_err();
            assert!(said.contains(words), "{filter:.50}: {said}");
        }
    }

    #[test]
    fn a_filter_that_would_run_for_hours_is_stopped() {
        let numbers = format!("{{\"n\": {:?}}}", (0..1000).collect::<Vec<_>>());
        let said = apply("n.all(a, n.all(b, n.all(c, n.all(d, d >= 0))))", &numbers).unwrap_err();
        assert_eq!(said, FilterFault::TooSlow.to_string());
    }

    #[test]
    fn decoded_strings_are_text_and_a_loop_hides_the_key_only_inside() {
        let json = [Some(r#"{"id":7,"all":[{"id":1}]}"#), Some(r#""a\tb""#)];
        for text in [r#"value == "a\tb""#, "key.all.exists(key, key.id == 1) && key.id == 7"] {
            assert_eq!(
                text.parse::<Filter>().unwrap().matches_decoded(&Candidate::default(), json),
                Ok(true),
                "{text}"
            );
        }
    }

    #[test]
    fn fuzz_words_find_themselves_and_negation_inverts_an_expression() {
        let seeds = [
            "A-1 4bf",
            r#""[{""#,
            r#"status == "failed" && amount > 100"#,
            r#"key == "o-1" && value.key == 7 && value["a b"] == 1"#,
            r#"headers.trace == "4bf" && !("span" in headers)"#,
            r#"value.contains("A-1") && !key.matches("^1")"#,
            "items.exists(item, item.count > 1) && items.all(item, item.sku in ['A-1'])",
            "offset + 1 == 10",
            "offset -!!-1 == 10 || !-key",
            "key != 'a\nb' && key != r\"\n\" // it's",
        ];
        for seed in seeds {
            assert_eq!(apply(seed, ORDER), Ok(true), "{seed}");
        }
        // Compiling patterns is slow without optimisation.
        let rounds = lsfs_proof::budget("PROGLOG_FUZZ_ROUNDS", 200, 10_000);
        lsfs_proof::fuzz_with_rounds(&seeds, rounds, |input| {
            let text: &str = &String::from_utf8_lossy(input);
            let Ok(filter) = text.parse::<Filter>() else { return };
            if matches!(filter.0, Kind::Words(_)) {
                let record = Candidate { value: Some(text.as_bytes()), ..Candidate::default() };
                assert_eq!(filter.matches(&record), Ok(true));
                return;
            }
            // The line break ends a comment. The negation may exceed a limit that the expression does not.
            let negation = format!("!({text}\n)");
            if let (Ok(plain), Ok(negated)) = (apply(text, ORDER), apply(&negation, ORDER)) {
                assert_ne!(plain, negated);
            }
        });
    }
}
