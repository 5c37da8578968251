//! Avro's binary encoding becomes JSON, without a tree of values in between.

use serde::Serialize;

use super::graph::{Avro, Kind, Type};
use super::logical::Logical;
use super::union::needs_name;
use crate::document::DECODED_BYTES_MAX;
use crate::varint::{self, CUT_SHORT};
use crate::walk::{Outcome, Walk, require, within};

struct Decoding<'a> {
    types: &'a [Type],
    rest: &'a [u8],
    out: Vec<u8>,
    /// Bounds the search for branches that need their name.
    naming: Walk,
}

pub(crate) fn decode(schema: &Avro, payload: &[u8]) -> Outcome<String> {
    let mut decoding =
        Decoding { types: &schema.types, rest: payload, out: Vec::new(), naming: Walk::default() };
    match schema.is_bare() {
        true => decoding.take(payload.len()).and_then(|bytes| decoding.bytes(bytes, None))?,
        false => Walk::run(|walk| decoding.value(schema.root, walk))?,
    }
    require!(decoding.rest.is_empty(), "{} bytes follow its end", decoding.rest.len());
    Ok(String::from_utf8(decoding.out).expect("JSON is text"))
}

impl<'a> Decoding<'a> {
    fn put(&mut self, value: impl Serialize) {
        serde_json::to_writer(&mut self.out, &value).expect("memory can be written");
    }

    fn take(&mut self, bytes: usize) -> Outcome<&'a [u8]> {
        require!(bytes <= DECODED_BYTES_MAX, "a value has a length of {}", bytes as i64);
        Ok(self.rest.split_off(..bytes).ok_or(CUT_SHORT)?)
    }

    fn array<const N: usize>(&mut self) -> Outcome<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("it has that length"))
    }

    fn sized(&mut self) -> Outcome<&'a [u8]> {
        let length = varint::take(&mut self.rest)?;
        self.take(length as usize)
    }

    fn one_of<T>(&mut self, choices: &'a [T]) -> Outcome<&'a T> {
        let index = varint::take(&mut self.rest)?;
        choices.get(index as usize).ok_or_else(|| format!("there is no branch or symbol {index}"))
    }

    fn string(&mut self) -> Outcome {
        let text = std::str::from_utf8(self.sized()?).map_err(|_| "a string is not UTF-8")?;
        self.put(text);
        Ok(())
    }

    fn bytes(&mut self, bytes: &[u8], logical: Option<Logical>) -> Outcome {
        match logical {
            Some(Logical::Decimal(decimal)) => self.out.extend(decimal.text_of(bytes)?.as_bytes()),
            _ => self.put(String::from_iter(bytes.iter().copied().map(char::from))),
        }
        Ok(())
    }

    fn fraction(&mut self, number: impl Serialize + Into<f64> + Copy) {
        match number.into() {
            f64::INFINITY => self.put("Infinity"),
            f64::NEG_INFINITY => self.put("-Infinity"),
            wide if wide.is_nan() => self.put("NaN"),
            _ => self.put(number),
        }
    }

    /// Each member is followed by a comma, and the bracket replaces the last one.
    fn close(&mut self, bracket: u8) {
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
    }

    fn member(&mut self, of: usize, walk: &mut Walk) -> Outcome {
        walk.deeper(|walk| self.value(of, walk))?;
        self.out.push(b',');
        Ok(())
    }

    fn blocks(&mut self, of: usize, has_keys: bool, walk: &mut Walk) -> Outcome {
        self.out.push(if has_keys { b'{' } else { b'[' });
        while let count = varint::take(&mut self.rest)?
            && count != 0
        {
            if count < 0 {
                let _block_bytes = varint::take(&mut self.rest)?;
            }
            // Values such as null take no bytes, so the end of the record does not limit the count.
            walk.spend(count.unsigned_abs().min(u32::MAX.into()) as usize)?;
            for _ in 0..count.unsigned_abs() {
                if has_keys {
                    self.string()?;
                    self.out.push(b':');
                }
                self.member(of, walk)?;
            }
        }
        self.close(if has_keys { b'}' } else { b']' });
        Ok(())
    }

    fn union(&mut self, branches: &'a [usize], walk: &mut Walk) -> Outcome {
        let (branch, start) = (self.one_of(branches)?, self.out.len());
        self.value(*branch, walk)?;
        let index = branches.iter().position(|of| of == branch).expect("it is one of them");
        if needs_name(self.types, branches, index, &self.out[start..], &mut self.naming) {
            let name = serde_json::Value::from(self.types[*branch].name.as_str());
            self.out.splice(start..start, format!("{{{name}:").into_bytes());
            self.out.push(b'}');
        }
        Ok(())
    }

    fn value(&mut self, of: usize, walk: &mut Walk) -> Outcome {
        let Type { kind, logical, .. } = &self.types[of];
        match kind {
            Kind::Null => self.put(()),
            Kind::Boolean => match self.array()? {
                [byte @ (0 | 1)] => self.put(byte == 1),
                [byte] => return Err(format!("{byte} is not a boolean")),
            },
            Kind::Int | Kind::Long => {
                let number = varint::take(&mut self.rest)?;
                require!(
                    matches!(kind, Kind::Long) || i32::try_from(number).is_ok(),
                    "{number} is not an int"
                );
                self.put(number);
            }
            Kind::Float => self.array().map(|bytes| self.fraction(f32::from_le_bytes(bytes)))?,
            Kind::Double => self.array().map(|bytes| self.fraction(f64::from_le_bytes(bytes)))?,
            Kind::Bytes => self.sized().and_then(|bytes| self.bytes(bytes, *logical))?,
            Kind::Fixed(size) => self.take(*size).and_then(|bytes| self.bytes(bytes, *logical))?,
            Kind::String => self.string()?,
            Kind::Enum { symbols, .. } => self.one_of(symbols).map(|symbol| self.put(symbol))?,
            Kind::Union(branches) => self.union(branches, walk)?,
            Kind::Array(items) => self.blocks(*items, false, walk)?,
            Kind::Map(values) => self.blocks(*values, true, walk)?,
            Kind::Record(fields) => {
                self.out.push(b'{');
                for field in fields {
                    self.put(&field.name);
                    self.out.push(b':');
                    self.member(field.of, walk).map_err(within(&field.name))?;
                }
                self.close(b'}');
            }
        }
        require!(self.out.len() <= DECODED_BYTES_MAX, "its JSON has more than {DECODED_BYTES_MAX} bytes");
        Ok(())
    }
}
