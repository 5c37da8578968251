//! Schema resolution: whether it succeeds for every value of the writer.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::{Avro, Field, Kind, Type, split};
use super::logical::Logical;
use crate::walk::{Outcome, Walk, require, within};

struct Resolution<'a> {
    reader: &'a [Type],
    writer: &'a [Type],
}

pub(crate) fn reads(reader: &Avro, writer: &Avro) -> Outcome {
    let resolution = Resolution { reader: &reader.types, writer: &writer.types };
    Walk::run(|walk| resolution.check(reader.root, writer.root, walk))
}

impl Resolution<'_> {
    fn check(&self, reader: usize, writer: usize, walk: &mut Walk) -> Outcome {
        walk.once([reader, writer, 0], |walk| match (&self.reader[reader].kind, &self.writer[writer].kind) {
            (_, Kind::Union(branches)) => {
                branches.iter().try_for_each(|branch| self.check(reader, *branch, walk))
            }
            (Kind::Union(branches), _) => {
                walk.any(branches, |walk, branch| self.check(*branch, writer, walk))
            }
            _ => self.check_plain(&self.reader[reader], &self.writer[writer], walk),
        })
    }

    fn check_plain(&self, reader: &Type, writer: &Type, walk: &mut Walk) -> Outcome {
        walk.spend(reader.aliases.len())?;
        let is_named =
            split(&reader.name).1 == split(&writer.name).1 || reader.aliases.contains(&writer.name);
        if let (Some(Logical::Decimal(read)), Some(Logical::Decimal(written))) =
            (reader.logical, writer.logical)
        {
            require!(
                read.scale == written.scale,
                "a decimal of scale {} cannot be read with scale {}",
                written.scale,
                read.scale
            );
        }
        match (&reader.kind, &writer.kind) {
            (Kind::Null, Kind::Null)
            | (Kind::Boolean, Kind::Boolean)
            | (Kind::Int | Kind::Long | Kind::Float | Kind::Double, Kind::Int)
            | (Kind::Long | Kind::Float | Kind::Double, Kind::Long)
            | (Kind::Float | Kind::Double, Kind::Float)
            | (Kind::Double, Kind::Double)
            | (Kind::Bytes | Kind::String, Kind::Bytes | Kind::String) => {}
            (Kind::Array(read), Kind::Array(written)) | (Kind::Map(read), Kind::Map(written)) => {
                self.check(*read, *written, walk)?
            }
            (Kind::Record(read), Kind::Record(written)) if is_named => {
                self.check_fields(read, written, walk)?
            }
            (Kind::Fixed(read), Kind::Fixed(written)) if is_named => {
                require!(
                    read == written,
                    "{} has {written} bytes, and the reader expects {read}",
                    writer.name
                );
            }
            (Kind::Enum { symbols, has_default }, Kind::Enum { symbols: written, .. }) if is_named => {
                walk.spend(symbols.len() + written.len())?;
                let known = BTreeSet::from_iter(symbols);
                if let Some(symbol) = written.iter().find(|symbol| !has_default && !known.contains(symbol)) {
                    return Err(format!(
                        "the reader's {} has neither the symbol {symbol} nor a default",
                        reader.name
                    ));
                }
            }
            _ => return Err(format!("{} cannot be read as {}", writer.name, reader.name)),
        }
        Ok(())
    }

    fn check_fields(&self, read: &[Field], written: &[Field], walk: &mut Walk) -> Outcome {
        walk.spend(written.len())?;
        let written = BTreeMap::from_iter(written.iter().map(|field| (&field.name, field.of)));
        for Field { name, aliases, of, default } in read {
            walk.spend(1 + aliases.len())?;
            let names = BTreeSet::from_iter(aliases.iter().chain([name]));
            let mut matching = names.into_iter().filter_map(|name| written.get(name));
            match matching.next() {
                Some(_) if matching.next().is_some() => {
                    return Err(format!("{name}: its name and aliases fit several fields of the writer"));
                }
                Some(written) => self.check(*of, *written, walk).map_err(within(name))?,
                None => require!(
                    default.is_some(),
                    "{name}: the writer lacks this field, and the reader has no default for it"
                ),
            }
        }
        Ok(())
    }
}
