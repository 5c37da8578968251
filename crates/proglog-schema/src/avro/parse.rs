//! Reads a schema, and brings its JSON into a normal form on the way: full names, and no attribute that says nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::graph::{Avro, Field, Kind, Type, split};
use super::logical::Logical;
use super::resolved::resolve;
use crate::document::read_exactly;
use crate::walk::{Outcome, require, within};

const NAME_BYTES_MAX: usize = 512;
const ALL_NAMES_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
struct Parser {
    types: Vec<Type>,
    named: BTreeMap<String, usize>,
    /// Types before this one are of other texts, and may be defined again.
    first_own: usize,
    name_bytes: usize,
}

/// Returns the schema, its normal form, and its resolved form if that is within the limits.
pub(crate) fn parse(text: &str, imports: &[(String, String)]) -> Outcome<(Avro, String, Outcome<String>)> {
    let (mut parser, mut imported) = (Parser::default(), Vec::new());
    for (name, text) in imports {
        let mut schema = read_exactly(text)?;
        parser.any(&mut schema, "").map_err(within(name))?;
        parser.first_own = parser.types.len();
        imported.push(schema);
    }
    let mut schema = read_exactly(text)?;
    let root = parser.any(&mut schema, "")?;
    schema.sort_all_objects();
    Ok((Avro { types: parser.types, root }, schema.to_string(), resolve(&schema, &imported)))
}

/// Old registries hold schemas with other names, so parsing accepts them.
pub(crate) fn check_names(schema: &Avro) -> Outcome {
    schema.types.iter().try_for_each(|Type { name, kind, .. }| {
        let short = split(name).1;
        check_name(short)?;
        match kind {
            Kind::Record(fields) => fields.iter().try_for_each(|field| check_name(&field.name)),
            Kind::Enum { symbols, .. } => symbols.iter().try_for_each(|symbol| check_name(symbol)),
            _ => Ok(()),
        }
        .map_err(within(short))
    })
}

fn primitive(name: &str) -> Option<Kind> {
    Some(match name {
        "null" => Kind::Null,
        "boolean" => Kind::Boolean,
        "int" => Kind::Int,
        "long" => Kind::Long,
        "float" => Kind::Float,
        "double" => Kind::Double,
        "bytes" => Kind::Bytes,
        "string" => Kind::String,
        _ => return None,
    })
}

/// Java's library allows all letters, so registries hold such names.
fn check_name(name: &str) -> Outcome {
    let is_word = name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
    require!(
        is_word && name.len() <= NAME_BYTES_MAX && name.starts_with(|first: char| !first.is_numeric()),
        "\"{name:.80}\" is not a name: use up to {NAME_BYTES_MAX} letters, digits and _, and no digit first"
    );
    Ok(())
}

fn check_unique<'a>(what: &str, mut names: impl Iterator<Item = &'a String>) -> Outcome {
    let mut seen = BTreeSet::new();
    names
        .find(|name| !seen.insert(*name))
        .map_or(Ok(()), |name| Err(format!("the {what} {name} comes twice")))
}

fn attribute<'a>(schema: &'a mut Value, name: &str) -> Outcome<&'a mut Value> {
    schema.get_mut(name).ok_or_else(|| format!("\"{name}\" is missing"))
}

fn text(schema: &Value, name: &str) -> Outcome<String> {
    schema[name].as_str().map(str::to_string).ok_or_else(|| format!("\"{name}\" must be a string"))
}

fn texts(schema: &Value, name: &str) -> Outcome<Vec<String>> {
    let list = schema.get(name).map_or(Ok(Vec::new()), |list| serde_json::from_value(list.clone()));
    list.map_err(|_| format!("\"{name}\" must be an array of strings"))
}

fn drop_idle_attributes(schema: &mut Value) {
    let Value::Object(attributes) = schema else { return };
    attributes.retain(|name, value| match name.as_str() {
        "namespace" => false,
        "order" => value != "ascending",
        "aliases" => value.get(0).is_some(),
        "doc" => !value.is_null(),
        _ => true,
    });
}

impl Parser {
    fn full_name(&mut self, name: &str, space: &str) -> Outcome<String> {
        let full = if name.contains('.') { name.to_string() } else { format!("{space}.{name}") };
        require!(full.len() <= NAME_BYTES_MAX, "a name has more than {NAME_BYTES_MAX} bytes");
        self.name_bytes += full.len();
        require!(
            self.name_bytes <= ALL_NAMES_BYTES_MAX,
            "its full names have more than {ALL_NAMES_BYTES_MAX} bytes"
        );
        Ok(full.trim_start_matches('.').to_string())
    }

    fn add(&mut self, name: &str, kind: Kind, logical: Option<Logical>) -> usize {
        self.types.push(Type {
            name: name.to_string(),
            aliases: Vec::new(),
            kind,
            logical,
            connect_name: None,
        });
        self.types.len() - 1
    }

    fn any(&mut self, schema: &mut Value, space: &str) -> Outcome<usize> {
        match schema {
            Value::String(name) => self.by_name(name, space),
            Value::Array(branches) => self.union(branches, space),
            Value::Object(attributes) => {
                let connect_name = attributes.get("connect.name").and_then(Value::as_str).map(str::to_string);
                let (known, at) = (self.types.len(), self.object(schema, space)?);
                if at >= known {
                    self.types[at].connect_name = connect_name;
                }
                Ok(at)
            }
            other => Err(format!("expected a type, found {other}")),
        }
    }

    fn by_name(&mut self, name: &mut String, space: &str) -> Outcome<usize> {
        if let Some(kind) = primitive(name) {
            return Ok(self.add(name, kind, None));
        }
        let full = self.full_name(name, space)?;
        let found = self.named.get(&full).or_else(|| self.named.get(name));
        let found = *found
            .ok_or_else(|| format!("the type {name} is neither defined before its use nor in a reference"))?;
        name.clone_from(&self.types[found].name);
        Ok(found)
    }

    fn union(&mut self, schemas: &mut [Value], space: &str) -> Outcome<usize> {
        let (mut branches, mut seen) = (Vec::new(), BTreeSet::new());
        for schema in schemas {
            require!(!schema.is_array(), "a union cannot hold a union");
            let branch = self.any(schema, space)?;
            let name = &self.types[branch].name;
            require!(seen.insert(name.clone()), "a union has {name} twice");
            branches.push(branch);
        }
        Ok(self.add("union", Kind::Union(branches), None))
    }

    fn object(&mut self, schema: &mut Value, space: &str) -> Outcome<usize> {
        let word = text(schema, "type")?;
        let kind = match (word.as_str(), primitive(&word)) {
            ("record" | "error" | "enum" | "fixed", _) => return self.define(&word, schema, space),
            ("array", _) => Kind::Array(self.any(attribute(schema, "items")?, space)?),
            ("map", _) => Kind::Map(self.any(attribute(schema, "values")?, space)?),
            (_, Some(kind)) if schema.as_object().is_some_and(|attributes| attributes.len() > 1) => kind,
            _ => {
                *schema = word.into();
                return self.any(schema, space);
            }
        };
        Ok(self.add(&word, kind, Logical::of(schema)))
    }

    fn define(&mut self, word: &str, schema: &mut Value, space: &str) -> Outcome<usize> {
        let name = self.full_name(&text(schema, "name")?, schema["namespace"].as_str().unwrap_or(space))?;
        let (space, short) = split(&name);
        // Its fields may name it.
        let at = self.add(&name, Kind::Null, Logical::of(schema));
        let is_new = self.named.insert(name.clone(), at).is_none_or(|before| before < self.first_own);
        require!(is_new && primitive(&name).is_none(), "the type {name} is defined twice");
        let aliases = BTreeSet::from_iter(texts(schema, "aliases")?);
        self.types[at].aliases =
            aliases.iter().map(|alias| self.full_name(alias, space)).collect::<Outcome<_>>()?;
        (schema["name"], schema["aliases"]) = (name.as_str().into(), self.types[at].aliases.clone().into());
        drop_idle_attributes(schema);
        let kind = match word {
            "enum" => symbols(schema),
            "fixed" => {
                let size = schema["size"].as_u64().filter(|size| *size <= i32::MAX as u64);
                size.map(|size| Kind::Fixed(size as usize))
                    .ok_or("\"size\" must be a number of bytes".to_string())
            }
            _ => self.fields(schema, space),
        };
        self.types[at].kind = kind.map_err(within(short))?;
        Ok(at)
    }

    fn fields(&mut self, record: &mut Value, space: &str) -> Outcome<Kind> {
        let mut fields = Vec::new();
        for field in attribute(record, "fields")?.as_array_mut().ok_or("\"fields\" must be an array")? {
            let (name, aliases) = (text(field, "name")?, texts(field, "aliases")?);
            require!(name.len() <= NAME_BYTES_MAX, "a name has more than {NAME_BYTES_MAX} bytes");
            drop_idle_attributes(field);
            let has_order = field.get("order").is_none_or(|order| {
                let order = order.as_str().unwrap_or_default().to_ascii_lowercase();
                matches!(order.as_str(), "ascending" | "descending" | "ignore")
            });
            require!(has_order, "{name}: \"order\" must be ascending, descending or ignore");
            let of =
                attribute(field, "type").and_then(|schema| self.any(schema, space)).map_err(within(&name))?;
            // Java's library writes such a default with a fraction.
            if let (Kind::Float | Kind::Double, Some(number)) =
                (&self.types[of].kind, field["default"].as_f64())
            {
                field["default"] = number.into();
            }
            fields.push(Field { name, aliases, of, default: field.get("default").map(Value::to_string) });
        }
        check_unique("field", fields.iter().map(|field| &field.name))?;
        Ok(Kind::Record(fields))
    }
}

fn symbols(schema: &mut Value) -> Outcome<Kind> {
    attribute(schema, "symbols")?;
    let (symbols, default) = (texts(schema, "symbols")?, &schema["default"]);
    require!(
        symbols.iter().all(|symbol| symbol.len() <= NAME_BYTES_MAX),
        "a symbol has more than {NAME_BYTES_MAX} bytes"
    );
    check_unique("symbol", symbols.iter())?;
    require!(
        default.is_null() || symbols.iter().any(|symbol| default == symbol),
        "its default is none of its symbols"
    );
    Ok(Kind::Enum { symbols, has_default: !default.is_null() })
}
