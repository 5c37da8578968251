//! JSON becomes Avro's binary encoding. Values stay text until their type is known, so no digit is lost.

use std::str::FromStr;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::graph::{Avro, Field, Kind, Type, split};
use super::logical::{Clock, Logical};
use crate::document::{Fields, Object, of_cell, read};
use crate::varint;
use crate::walk::{Outcome, Walk, require, within};
use crate::warnings::{Warnings, rounding};

/// Where JSON comes from.
#[derive(Clone, Copy, PartialEq)]
enum Origin {
    Document,
    /// An object of cells.
    Row,
    /// A string that may stand for any type.
    Cell,
    /// The schema, in which logical types are written as they are stored.
    Default,
}

struct Encoding<'a> {
    types: &'a [Type],
    out: &'a mut Vec<u8>,
    warnings: &'a mut Warnings,
    /// The name of the innermost field that is being written.
    field: &'a str,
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
    Walk::run(|walk| {
        Encoding { types: &schema.types, out, warnings, field: "" }.value(schema.root, json, origin, walk)
    })
}

pub(crate) fn check_defaults(schema: &Avro) -> Outcome {
    let mut fields = schema
        .types
        .iter()
        .flat_map(|it| if let Kind::Record(fields) = &it.kind { &fields[..] } else { &[] });
    Walk::run(|walk| {
        fields.try_for_each(|Field { name, of, default, .. }| {
            let (out, warnings) = (&mut Vec::new(), &mut Warnings::default());
            let mut encoding = Encoding { types: &schema.types, out, warnings, field: name };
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

impl<'s> Encoding<'s> {
    fn sized(&mut self, bytes: &[u8]) {
        varint::put(bytes.len() as i64, self.out);
        self.out.extend(bytes);
    }

    fn value(&mut self, of: usize, json: &str, origin: Origin, walk: &mut Walk) -> Outcome {
        let types = self.types;
        let of_type @ Type { name, kind, logical, .. } = &types[of];
        let is_text = matches!(kind, Kind::String | Kind::Bytes | Kind::Fixed(_) | Kind::Enum { .. });
        let inner = if origin == Origin::Row { Origin::Cell } else { origin };
        walk.spend(json.len() / 16)?;
        walk.deeper(|walk| match kind {
            Kind::Union(branches) => self.union(branches, json, origin, walk),
            _ if origin == Origin::Cell && !is_text => {
                let mut json = of_cell(&expect::<String>("a cell", json)?);
                // As a count of days, eight digits would lie beyond the year 29000.
                let digits = json.strip_suffix(".0").unwrap_or(&json);
                if matches!(logical, Some(Logical::Clock(Clock::Date)))
                    && digits.len() == 8
                    && digits.parse::<u32>().is_ok()
                {
                    json = format!("\"{digits}\"");
                }
                self.value(of, &json, Origin::Document, walk)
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
            _ => self.scalar(of_type, logical.filter(|_| origin != Origin::Default), json),
        })
    }

    fn scalar(&mut self, Type { name, kind, .. }: &Type, logical: Option<Logical>, json: &str) -> Outcome {
        let bytes = |size| match logical {
            Some(Logical::Decimal(decimal)) => decimal.bytes_of(json.trim_matches(['"', ' ']), size),
            _ => bytes_of(json),
        };
        match kind {
            Kind::Boolean => self.out.push(expect::<bool>(name, json)?.into()),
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
                    self.warnings.check(self.field, || clock.warning(json, number));
                }
                varint::put(number, self.out);
            }
            Kind::Float => {
                let number = fraction::<f32>(name, json)?;
                self.warnings.check(self.field, || rounding(json, number, f32::DIGITS as usize));
                self.out.extend(number.to_le_bytes());
            }
            Kind::Double => {
                let number = fraction::<f64>(name, json)?;
                self.warnings.check(self.field, || rounding(json, number, f64::DIGITS as usize));
                self.out.extend(number.to_le_bytes());
            }
            Kind::String => self.sized(expect::<String>(name, json)?.as_bytes()),
            Kind::Bytes => self.sized(&bytes(0)?),
            Kind::Fixed(size) => {
                let bytes = bytes(*size)?;
                require!(bytes.len() == *size, "expected the {size} bytes of {name}, found {}", bytes.len());
                self.out.extend(bytes);
            }
            _ => expect::<()>(name, json)?,
        }
        Ok(())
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

    /// Takes the first branch that fits, and else the one that is named as in Avro's JSON encoding: `{"int": 7}`.
    fn union(&mut self, branches: &[usize], json: &str, origin: Origin, walk: &mut Walk) -> Outcome {
        walk.spend(branches.len())?;
        let types = self.types;
        let is_null = json == if origin == Origin::Cell { r#""""# } else { "null" };
        let mut ways = Vec::from_iter(branches.iter().enumerate().map(|(index, of)| (index, *of, json)));
        ways.retain(|(_, of, _)| is_null || !matches!(types[*of].kind, Kind::Null));
        // Branches that may change the value come last.
        ways.sort_by_key(|(_, of, _)| match types[*of].kind {
            Kind::Null => 0,
            Kind::String if origin == Origin::Cell => 1,
            Kind::Double => 3,
            Kind::Float => 4,
            _ => 2,
        });
        if origin == Origin::Document
            && json.starts_with('{')
            && let [(name, inner)] = &Vec::from_iter(read::<Fields<'_>>(json)?)[..]
            && let Some(index) =
                branches.iter().position(|of| types[*of].name == *name || split(&types[*of].name).1 == name)
        {
            ways.push((index, branches[index], inner.get()));
        }
        walk.any(ways, |walk, (index, of, json)| {
            self.attempt(|own| {
                varint::put(index as i64, own.out);
                own.value(of, json, origin, walk)
            })
        })
    }
}
