//! Compares values as a person reads them. In CEL itself the string `"1002"` never equals a number, but CSV cells, keys, headers and
//! Protobuf's 64-bit integers all arrive as strings.

use std::borrow::Cow;
use std::cmp::Ordering;

use cel::common::ast::operators;
use cel::common::functions::Function;
use cel::common::types::{
    BOOL_TYPE, CelBool, CelDouble, CelInt, CelList, CelString, CelUInt, DOUBLE_TYPE, DYN_TYPE, INT_TYPE,
    STRING_TYPE, UINT_TYPE,
};
use cel::common::value::{CowVal, Val};
use cel::{Env, ExecutionError};

use super::escapes::spellings;

/// Replaces `contains` on the text of a whole key or value.
pub(super) const CONTAINS: &str = "@contains";

/// CEL's operators, and the functions that replace them.
const OPERATORS: [(&str, &str, Function); 7] = [
    (operators::EQUALS, "@eq", |args| boolean(Ok(equals(args[0].as_ref(), args[1].as_ref())))),
    (operators::NOT_EQUALS, "@ne", |args| boolean(Ok(!equals(args[0].as_ref(), args[1].as_ref())))),
    (operators::LESS, "@lt", |args| boolean(order(&args).map(Ordering::is_lt))),
    (operators::LESS_EQUALS, "@le", |args| boolean(order(&args).map(Ordering::is_le))),
    (operators::GREATER, "@gt", |args| boolean(order(&args).map(Ordering::is_gt))),
    (operators::GREATER_EQUALS, "@ge", |args| boolean(order(&args).map(Ordering::is_ge))),
    (operators::IN, "@among", |args| boolean(is_among(args[0].as_ref(), args[1].as_ref()))),
];

/// The function that an expression calls instead of an operator.
pub(super) fn replacement_of(operator: &str) -> Option<&'static str> {
    OPERATORS.iter().find(|(replaced, ..)| *replaced == operator).map(|(_, name, _)| *name)
}

/// CEL's standard library with the replacements.
pub(super) fn environment() -> Env {
    let contains: Function = |args| boolean(contains(args[0].as_ref(), args[1].as_ref()));
    let mut env = Env::stdlib();
    let functions = OPERATORS.into_iter().map(|(_, name, function)| (name, function));
    for (name, function) in functions.chain([(CONTAINS, contains)]) {
        env.add_overload(name, name, vec![DYN_TYPE, DYN_TYPE], function).expect("each name is new");
    }
    env
}

fn boolean<'b, 'v>(result: Result<bool, ExecutionError>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    result.map(|holds| CowVal::owned(CelBool::from(holds)))
}

fn mismatch(message: String) -> ExecutionError {
    ExecutionError::function_error("@", message)
}

fn text_of<'a>(value: &'a (dyn Val + '_)) -> Option<&'a str> {
    value.downcast_ref::<CelString>().map(CelString::inner)
}

fn describe(value: &(dyn Val + '_)) -> String {
    text_of(value)
        .map_or_else(|| value.get_type().name().to_string(), |text| format!("the text \"{text:.40}\""))
}

/// The content of a text that is one JSON string, such as a key from Kafka Connect. Any other text is itself.
fn unquoted(text: &str) -> Cow<'_, str> {
    match text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(content) if !content.contains(['"', '\\']) => Cow::Borrowed(content),
        Some(_) => serde_json::from_str(text).map_or(Cow::Borrowed(text), Cow::Owned),
        None => Cow::Borrowed(text),
    }
}

pub(super) fn texts_equal(left: &str, right: &str) -> bool {
    left == right || unquoted(left) == right || left == unquoted(right)
}

/// A number that was read from a text or a key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Number {
    Int(CelInt),
    /// Only from 2^63 on.
    UInt(CelUInt),
    Double(CelDouble),
}

impl Number {
    fn parse(text: &str) -> Option<Number> {
        let text = unquoted(text);
        let text = text.trim();
        if let Ok(number) = text.parse::<i64>() {
            return Some(Number::Int(number.into()));
        }
        if let Ok(number) = text.parse::<u64>() {
            return Some(Number::UInt(number.into()));
        }
        // Rust also parses `inf` and `NaN`, which are words.
        text.parse::<f64>().ok().filter(|it| it.is_finite()).map(|it| Number::Double(it.into()))
    }

    /// A key in digits, or as Kafka's `IntegerSerializer` or `LongSerializer` writes it.
    pub(super) fn of_key(key: &[u8]) -> Option<Number> {
        match std::str::from_utf8(key).ok().and_then(Number::parse) {
            None => binary_integer(key).map(|number| Number::Int(number.into())),
            number => number,
        }
    }

    pub(super) fn as_val(&self) -> &(dyn Val + 'static) {
        match self {
            Number::Int(number) => number,
            Number::UInt(number) => number,
            Number::Double(number) => number,
        }
    }
}

/// The big-endian integer in 4 or 8 bytes that are not printable text.
pub(crate) fn binary_integer(bytes: &[u8]) -> Option<i64> {
    let number = match bytes.len() {
        4 => i32::from_be_bytes(*bytes.first_chunk()?).into(),
        8 => i64::from_be_bytes(*bytes.first_chunk()?),
        _ => return None,
    };
    let is_text = std::str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control));
    (!is_text).then_some(number)
}

fn equals(left: &(dyn Val + '_), right: &(dyn Val + '_)) -> bool {
    match (text_of(left), text_of(right)) {
        (Some(left), Some(right)) => texts_equal(left, right),
        (Some(text), None) => text_equals(text, right),
        (None, Some(text)) => text_equals(text, left),
        (None, None) => left.equals(right),
    }
}

fn text_equals(text: &str, other: &(dyn Val + '_)) -> bool {
    match other.downcast_ref::<CelBool>() {
        Some(flag) => text.trim().eq_ignore_ascii_case(if *flag.inner() { "true" } else { "false" }),
        None => Number::parse(text).is_some_and(|number| number.as_val().equals(other)),
    }
}

/// Orders two values as numbers if both can be read as such.
fn order(args: &[CowVal<'_, '_>]) -> Result<Ordering, ExecutionError> {
    fn compare(left: &(dyn Val + '_), right: &(dyn Val + '_)) -> Option<Ordering> {
        left.as_comparer()?.compare(right).ok()
    }

    let (left, right) = (args[0].as_ref(), args[1].as_ref());
    let as_numbers = match (text_of(left).and_then(Number::parse), text_of(right).and_then(Number::parse)) {
        (Some(left), Some(right)) => compare(left.as_val(), right.as_val()),
        (Some(left), None) => compare(left.as_val(), right),
        (None, Some(right)) => compare(left, right.as_val()),
        (None, None) => None,
    };
    as_numbers
        .or_else(|| compare(left, right))
        .ok_or_else(|| mismatch(format!("{} cannot be compared with {}", describe(left), describe(right))))
}

fn is_among(item: &(dyn Val + '_), container: &(dyn Val + '_)) -> Result<bool, ExecutionError> {
    match (container.downcast_ref::<CelList>(), container.as_container()) {
        (Some(list), _) => Ok(list.inner().iter().any(|other| equals(item, other.as_ref()))),
        (None, Some(map)) if can_be_key(item) => map.contains(item),
        // `cel` says false, so `!(null in map)` would match records that it did not match in released versions.
        (None, Some(_)) => Err(mismatch(format!("{} cannot be the key of a map", describe(item)))),
        (None, None) => Err(mismatch(format!("`in` needs a list or a map, not {}", describe(container)))),
    }
}

fn can_be_key(value: &(dyn Val + '_)) -> bool {
    [STRING_TYPE, BOOL_TYPE, INT_TYPE, UINT_TYPE, DOUBLE_TYPE].contains(value.get_type())
}

fn contains(whole: &(dyn Val + '_), part: &(dyn Val + '_)) -> Result<bool, ExecutionError> {
    let Some((text, wanted)) = text_of(whole).zip(text_of(part)) else {
        return Err(mismatch(format!(
            "contains() needs texts, not {} and {}",
            describe(whole),
            describe(part)
        )));
    };
    Ok(spellings(text.as_bytes()).any(|text| std::str::from_utf8(&text).is_ok_and(|it| it.contains(wanted))))
}
