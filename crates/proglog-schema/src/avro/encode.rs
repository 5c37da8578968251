//! JSON becomes Avro's binary encoding. Values stay text until their type is known, so no digit is lost.

use std::str::FromStr;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::graph::{Avro, Field, Kind, Type};
use super::logical::{Clock, Logical, uuid_of};
use crate::cell::{boolean_of, bytea_of, non_finite_of, of_cell};
use crate::document::{Fields, Object, read};
use crate::varint;
use crate::walk::{Outcome, Walk, require, within};
use crate::warnings::{Warnings, rounding};

/// Where JSON comes from.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Origin {
    Document,
    /// An object of cells.
    Row,
    /// A string that may stand for any type.
    Cell,
    /// The schema, in which logical types are written as they are stored.
    Default,
}

/// How far the JSON so far is from what decoding would write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Distance {
    Exact,
    /// A value has another form, or is rounded.
    Converted,
    /// A field is missing.
    Incomplete,
}

pub(super) struct Encoding<'a> {
    pub(super) types: &'a [Type],
    pub(super) out: &'a mut Vec<u8>,
    pub(super) warnings: &'a mut Warnings,
    /// The name of the innermost field that is being written.
    field: &'a str,
    pub(super) distance: Distance,
    /// A record that is farther is not encoded, since another branch of its union fits better.
    pub(super) distance_max: Distance,
}

pub(crate) fn encode(
    schema: &Avro,
    json: &str,
    is_row: bool,
    out: &mut Vec<u8>,
    warnings: &mut Warnings,
) -> Outcome {
    let (json, origin) =
        (read::<&RawValue>(json)?.get(), if is_row { Origin::Row } else { Origin::Document });
    if schema.is_bare() {
        return bytes_of(json).map(|bytes| out.extend(bytes));
    }
    Walk::run(|walk| Encoding::new(&schema.types, out, warnings).value(schema.root, json, origin, walk))
}

pub(crate) fn check_defaults(schema: &Avro) -> Outcome {
    let mut fields = schema
        .types
        .iter()
        .flat_map(|it| if let Kind::Record(fields) = &it.kind { &fields[..] } else { &[] });
    Walk::run(|walk| {
        fields.try_for_each(|Field { name, of, default, .. }| {
            let (out, warnings) = (&mut Vec::new(), &mut Warnings::default());
            let mut encoding = Encoding::new(&schema.types, out, warnings);
            let checked =
                default.as_ref().map_or(Ok(()), |json| encoding.value(*of, json, Origin::Default, walk));
            checked.map_err(|reason| format!("the default of {name}: {reason}"))
        })
    })
}

fn unexpected(name: &str, json: &str) -> String {
    format!("expected {name}, found {json:.60}")
}

fn expect<'a, T: Deserialize<'a>>(name: &str, json: &'a str) -> Outcome<T> {
    serde_json::from_str(json).map_err(|_| unexpected(name, json))
}

fn bytes_of(json: &str) -> Outcome<Vec<u8>> {
    let bytes: Result<_, _> = expect::<String>("bytes", json)?.chars().map(u8::try_from).collect();
    bytes.map_err(|_| unexpected("bytes, as characters up to U+00FF", json))
}

fn fraction<T: FromStr + Into<f64> + Copy>(name: &str, json: &str) -> Outcome<T> {
    let number = match json {
        r#""NaN""# | r#""Infinity""# | r#""-Infinity""# => json.trim_matches('"').parse().ok(),
        _ => json.parse().ok().filter(|number: &T| (*number).into().is_finite()),
    };
    number.ok_or_else(|| unexpected(name, json))
}

/// The JSON that a cell stands for in a field of this type, and whether another type could have a better claim to it.
fn json_of_cell(Type { kind, logical, .. }: &Type, cell: &str) -> Outcome<(String, bool)> {
    let json = of_cell(cell);
    let converted = match kind {
        Kind::Boolean => boolean_of(cell).map(|truth| truth.to_string()),
        Kind::Float | Kind::Double => non_finite_of(cell).map(str::to_string),
        // A column of type NUMERIC has whole numbers with zeros after the point. But 12.000 can be twelve thousand.
        Kind::Int | Kind::Long if !json.ends_with(".0") => {
            let parts =
                json.split_once('.').filter(|(_, fraction)| fraction.bytes().all(|digit| digit == b'0'));
            let parts = parts
                .filter(|(whole, fraction)| fraction.len() != 3 || whole.trim_start_matches('-').len() > 3);
            parts.map(|(whole, _)| whole.to_string())
        }
        _ => None,
    };
    let is_guess = converted.as_ref().is_some_and(|converted| *converted != json);
    let json = converted.unwrap_or(json);
    let digits = json.strip_suffix(".0").unwrap_or(&json);
    match (logical, digits.parse::<i64>()) {
        // As a count of days, eight digits would lie beyond the year 29000.
        (Some(Logical::Clock(Clock::Date)), Ok(10_000_000..100_000_000)) => {
            return Ok((format!("\"{digits}\""), is_guess));
        }
        (Some(Logical::Clock(clock)), Ok(count)) => clock.check_cell(count)?,
        _ => {}
    }
    Ok((json, is_guess))
}

impl<'s> Encoding<'s> {
    pub(super) fn new(types: &'s [Type], out: &'s mut Vec<u8>, warnings: &'s mut Warnings) -> Encoding<'s> {
        Encoding {
            types,
            out,
            warnings,
            field: "",
            distance: Distance::Exact,
            distance_max: Distance::Incomplete,
        }
    }

    fn sized(&mut self, bytes: &[u8]) {
        varint::put(bytes.len() as i64, self.out);
        self.out.extend(bytes);
    }

    pub(super) fn value(&mut self, of: usize, json: &str, origin: Origin, walk: &mut Walk) -> Outcome {
        let types = self.types;
        let of_type @ Type { name, kind, logical, .. } = &types[of];
        let is_text = matches!(kind, Kind::String | Kind::Bytes | Kind::Fixed(_) | Kind::Enum { .. });
        let inner = if origin == Origin::Row { Origin::Cell } else { origin };
        walk.spend(json.len() / 16)?;
        walk.deeper(|walk| match kind {
            Kind::Union(branches) => self.union(branches, json, origin, walk),
            _ if origin == Origin::Cell && !is_text => {
                let (json, is_guess) = json_of_cell(of_type, &expect::<String>("a cell", json)?)?;
                let before = self.distance;
                self.value(of, &json, Origin::Document, walk)?;
                if !json.starts_with(['{', '[']) {
                    self.distance = before.max(if is_guess { Distance::Converted } else { Distance::Exact });
                }
                Ok(())
            }
            Kind::Record(fields) => {
                let given = expect::<Object<'_>>(name, json)?.into_fields(self.warnings);
                self.record(fields, given, inner, walk)
            }
            Kind::Array(items) => {
                let given = expect::<Vec<&RawValue>>(name, json)?.into_iter().map(|item| (None, item));
                self.block(*items, given, inner, walk)
            }
            Kind::Map(values) => {
                let given = expect::<Object<'_>>(name, json)?.into_fields(self.warnings);
                self.block(*values, given.into_iter().map(|(key, value)| (Some(key), value)), inner, walk)
            }
            Kind::Enum { symbols, .. } => {
                walk.spend(symbols.len() / 16)?;
                let given: String = expect(name, json)?;
                let index = symbols.iter().position(|symbol| *symbol == given);
                varint::put(
                    index.ok_or_else(|| format!("the enum {name} has no symbol {json:.60}"))? as i64,
                    self.out,
                );
                Ok(())
            }
            _ => {
                let takes_bytea = origin == Origin::Cell
                    && logical.is_none()
                    && matches!(kind, Kind::Bytes | Kind::Fixed(_));
                let bytea = takes_bytea.then(|| bytea_of(&read::<String>(json).ok()?)).flatten();
                let bytea = bytea.map(|bytes| {
                    Value::from(String::from_iter(bytes.into_iter().map(char::from))).to_string()
                });
                let logical = logical.filter(|_| origin != Origin::Default);
                let is_exact = self.scalar(of_type, logical, bytea.as_deref().unwrap_or(json))?;
                if !is_exact && origin != Origin::Cell {
                    self.distance = self.distance.max(Distance::Converted);
                }
                Ok(())
            }
        })
    }

    /// Returns whether decoding gives JSON of the same form.
    fn scalar(
        &mut self,
        Type { name, kind, .. }: &Type,
        logical: Option<Logical>,
        json: &str,
    ) -> Outcome<bool> {
        let bytes = |size| match logical {
            Some(Logical::Decimal(decimal)) => decimal
                .bytes_of(json.trim_matches(['"', ' ']), size)
                .map(|bytes| (bytes, !json.starts_with('"'))),
            // Its text has at least 32 letters.
            Some(Logical::Uuid) if expect::<String>(name, json)?.chars().count() != size => {
                uuid_of(&expect::<String>(name, json)?).map(|uuid| (uuid.as_bytes().to_vec(), false))
            }
            _ => bytes_of(json).map(|bytes| (bytes, true)),
        };
        let has_fraction = || json.contains(['.', 'e', 'E', '"']);
        Ok(match kind {
            Kind::Boolean => {
                self.out.push(expect::<bool>(name, json)?.into());
                true
            }
            Kind::Int | Kind::Long => {
                let number = match logical {
                    Some(Logical::Clock(clock)) if json.starts_with('"') => {
                        clock.count(json.trim_matches('"'))?
                    }
                    // pandas writes whole numbers so, in a column with empty cells.
                    _ => {
                        json.strip_suffix(".0").unwrap_or(json).parse().map_err(|_| unexpected(name, json))?
                    }
                };
                require!(
                    matches!(kind, Kind::Long) || i32::try_from(number).is_ok(),
                    "{json} is out of the range of an int"
                );
                if let Some(Logical::Clock(clock)) = logical {
                    clock.check_range(number)?;
                    self.warnings.check(self.field, || clock.warning(json, number));
                }
                varint::put(number, self.out);
                !has_fraction()
            }
            Kind::Float => {
                let number = fraction::<f32>(name, json)?;
                self.out.extend(number.to_le_bytes());
                self.note_rounding(rounding(json, number, f32::DIGITS as usize)) && has_fraction()
            }
            Kind::Double => {
                let number = fraction::<f64>(name, json)?;
                self.out.extend(number.to_le_bytes());
                self.note_rounding(rounding(json, number, f64::DIGITS as usize)) && has_fraction()
            }
            Kind::String => {
                let text: String = expect(name, json)?;
                let uuid = matches!(logical, Some(Logical::Uuid)).then(|| uuid_of(&text)).transpose()?;
                // Java reads only the form with hyphens and nothing around it.
                let rewritten = uuid.map(|uuid| uuid.to_string()).filter(|usual| usual.len() != text.len());
                self.warnings.check(self.field, || {
                    rewritten.as_ref().map(|usual| format!("{text} is stored as {usual}"))
                });
                self.sized(rewritten.as_ref().unwrap_or(&text).as_bytes());
                rewritten.is_none()
            }
            Kind::Bytes => {
                let (bytes, is_exact) = bytes(0)?;
                self.sized(&bytes);
                is_exact
            }
            Kind::Fixed(size) => {
                let (bytes, is_exact) = bytes(*size)?;
                require!(bytes.len() == *size, "expected the {size} bytes of {name}, found {}", bytes.len());
                self.out.extend(bytes);
                is_exact
            }
            _ => expect::<()>(name, json).map(|()| true)?,
        })
    }

    /// Returns whether nothing was rounded.
    fn note_rounding(&mut self, warning: Option<String>) -> bool {
        let is_kept = warning.is_none();
        self.warnings.check(self.field, || warning);
        is_kept
    }

    fn block<'a>(
        &mut self,
        of: usize,
        members: impl ExactSizeIterator<Item = (Option<String>, &'a RawValue)>,
        origin: Origin,
        walk: &mut Walk,
    ) -> Outcome {
        if members.len() > 0 {
            varint::put(members.len() as i64, self.out);
        }
        for (key, value) in members {
            key.inspect(|key| self.sized(key.as_bytes()));
            self.value(of, value.get(), origin, walk)?;
        }
        self.out.push(0);
        Ok(())
    }

    /// Writes nothing unless it succeeds.
    fn attempt(&mut self, write: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let before = self.out.len();
        write(self).inspect_err(|_| self.out.truncate(before))
    }

    fn record(
        &mut self,
        fields: &'s [Field],
        mut given: Fields<'_>,
        origin: Origin,
        walk: &mut Walk,
    ) -> Outcome {
        walk.spend(fields.len())?;
        let values = Vec::from_iter(fields.iter().map(|field| given.remove(&field.name).map(RawValue::get)));
        if let Some(name) = given.keys().next().filter(|_| origin != Origin::Default) {
            return Err(format!("{name:.80}: the schema has no field of this name"));
        }
        if values.contains(&None) {
            require!(self.distance_max == Distance::Incomplete, "a field is missing");
            self.distance = Distance::Incomplete;
        }
        for (Field { name, of, default, .. }, value) in fields.iter().zip(values) {
            let outer = std::mem::replace(&mut self.field, name.as_str());
            let mut write = |json, origin| self.attempt(|own| own.value(*of, json, origin, walk));
            let written = match (value, default) {
                (Some(empty @ r#""""#), Some(default)) if origin == Origin::Cell => {
                    write(empty, origin).or_else(|_| write(default, Origin::Default))
                }
                (Some(json), _) => write(json, origin),
                (None, Some(default)) => write(default, Origin::Default),
                (None, None) => write("null", Origin::Default)
                    .map_err(|_| "this field is missing, and has no default".to_string()),
            };
            self.field = outer;
            written.map_err(within(name))?;
        }
        Ok(())
    }
}
