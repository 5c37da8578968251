//! Checks the keywords of a schema, and follows its `$ref`s within it and its references.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::{Number, Value};

use super::nodes::{ALL_TYPES, BOUNDS, Bound, JsonSchema, NUMBER, Node, Subschema, TYPE_NAMES, identity};
use crate::document::read_exactly;
use crate::shape::ColumnType;
use crate::walk::{Outcome, Walk, require, within};

const NODES_MAX: usize = 50_000;
const URI_BYTES_MAX: usize = 1024;
const SINGLE: [&str; 7] = ["additionalProperties", "propertyNames", "contains", "not", "if", "then", "else"];
const IN_PLACE: [&str; 6] = ["allOf", "anyOf", "oneOf", "if", "dependentSchemas", "dependencies"];
const REFERENCES: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];

/// One of [`REFERENCES`], and the URI that it names.
type Target = (&'static str, String);

#[derive(Default)]
struct Parser<'a> {
    /// Documents and their parts with an `$id` or an anchor, by URI.
    named: BTreeMap<String, &'a Value>,
    /// Whether `id` is an `$id`, as in draft 4.
    reads_plain_id: bool,
    /// By the address of an object with references: those, and whether its other keywords count.
    targets: BTreeMap<usize, (Vec<Target>, bool)>,
    /// By the address of each object.
    resources: BTreeMap<usize, Arc<str>>,
    /// By their name and resource. Those that are referred to move to `placed_anchors`.
    dynamic_anchors: BTreeMap<&'a str, BTreeMap<Arc<str>, &'a Value>>,
    placed_anchors: BTreeMap<String, BTreeMap<Arc<str>, usize>>,
    /// The subschemas that were met, with the keyword or name above each, and their places by their address.
    met: Vec<(&'a str, &'a Value)>,
    places: BTreeMap<usize, usize>,
}

/// Returns the schema and its normal form.
pub(crate) fn parse(text: &str, imports: &[(String, String)]) -> Outcome<(JsonSchema, String)> {
    let mut own = read_exactly(text)?;
    own.sort_all_objects();
    let imported = imports.iter().map(|(_, text)| read_exactly(text)).collect::<Outcome<Vec<_>>>()?;
    let documents =
        Vec::from_iter(imports.iter().map(|(name, _)| name.as_str()).zip(&imported).chain([("", &own)]));
    // Since draft 6 `id` is no keyword, but schemas of later drafts rely on it, too.
    let is_since_6 = own["$schema"]
        .as_str()
        .is_some_and(|uri| ["draft-06", "draft-07", "/draft/20"].iter().any(|draft| uri.contains(draft)));
    let schema = parse_documents(&documents, &own, !is_since_6)
        .or_else(|reason| parse_documents(&documents, &own, is_since_6).map_err(|_| reason))?;
    Ok((schema, own.to_string()))
}

fn parse_documents(documents: &[(&str, &Value)], own: &Value, reads_plain_id: bool) -> Outcome<JsonSchema> {
    let (mut parser, mut nodes) = (Parser { reads_plain_id, ..Parser::default() }, Vec::new());
    parser.named.extend(documents.iter().map(|(name, document)| (name.to_string(), *document)));
    for (name, document) in documents {
        let is_since_2019 = document["$schema"].as_str().is_some_and(|uri| uri.contains("/draft/20"));
        parser.index(document, &Arc::from(*name), is_since_2019)?;
    }
    parser.met.push(("", &Value::Bool(true)));
    parser.place("the schema", own);
    while let Some((name, schema)) = parser.met.get(nodes.len()).copied() {
        require!(parser.met.len() <= NODES_MAX, "it has more than {NODES_MAX} subschemas");
        nodes.push(parser.node(schema).map_err(within(name))?);
    }
    let schema = JsonSchema { nodes, patterns: Default::default(), dynamic_anchors: parser.placed_anchors };
    let mut ended = BTreeMap::new();
    Walk::run(|walk| schema.all().try_for_each(|node| check_ends(node, &mut ended, walk)))?;
    Ok(schema)
}

/// A schema may be recursive only through a property or an item.
fn check_ends(node: Subschema<'_>, ended: &mut BTreeMap<usize, bool>, walk: &mut Walk) -> Outcome {
    match ended.insert(node.key(), false) {
        Some(has_ended) => require!(has_ended, "a $ref leads back to itself"),
        None => walk.deeper(|walk| node.in_place().try_for_each(|inner| check_ends(inner, ended, walk)))?,
    }
    ended.insert(node.key(), true);
    Ok(())
}

fn dynamic_anchor_of(schema: &Value) -> Option<&str> {
    schema["$dynamicAnchor"].as_str().or((schema["$recursiveAnchor"] == true).then_some(""))
}

fn address(value: &Value) -> usize {
    std::ptr::from_ref(value).addr()
}

/// Resolves a URI against a base without a fragment.
fn join(base: &str, uri: &str) -> String {
    if uri.is_empty() || uri.starts_with('#') {
        return format!("{base}{uri}");
    }
    if uri.split(['/', '#']).next().is_some_and(|first| first.contains(':')) {
        return uri.to_string();
    }
    let (mut folders, mut rest) = (Vec::from_iter(base.split('/')), uri.trim_start_matches("./"));
    folders.pop();
    if let Some(path) = uri.strip_prefix('/') {
        folders.resize(if base.contains("://") { 3 } else { 1 }, "");
        rest = path;
    }
    while let Some(below) = rest.strip_prefix("../") {
        folders.pop();
        rest = below;
    }
    [&folders[..], &[rest]].concat().join("/")
}

fn keyword<'a, T: Deserialize<'a>>(schema: &'a Value, name: &str) -> Outcome<Option<T>> {
    schema
        .get(name)
        .map(T::deserialize)
        .transpose()
        .map_err(|error| format!("{name:.80}: {:.200}", error.to_string()))
}

fn types_of(schema: &Value) -> Outcome<u8> {
    let Some(named) = schema.get("type") else { return Ok(if schema == false { 0 } else { ALL_TYPES }) };
    named.as_array().map_or(std::slice::from_ref(named), Vec::as_slice).iter().try_fold(0, |types, name| {
        let bit = TYPE_NAMES.iter().position(|known| name == known);
        let bit = bit.ok_or_else(|| format!("{:.80} is not a type of JSON Schema", name.to_string()))?;
        Ok(types | if name == "number" { NUMBER } else { 1 << bit })
    })
}

fn bounds_of(schema: &Value) -> Outcome<Vec<Bound>> {
    let mut bounds = Vec::new();
    for (name, types, side) in BOUNDS {
        // In draft 4, the exclusive ones are flags.
        if name.starts_with("exclusive") && schema[name].is_boolean() {
            continue;
        }
        let Some(limit) = keyword(schema, name)? else { continue };
        if types != NUMBER && side.is_gt() && schema[name] == 0 {
            continue;
        }
        let is_exclusive =
            name.starts_with("exclusive") || schema[name.replacen('m', "exclusiveM", 1)] == true;
        bounds.push(Bound { keyword: name, types, side, limit, is_exclusive });
    }
    Ok(bounds)
}

/// The keywords that have no subschemas.
fn assertions_of(schema: &Value) -> Outcome<Node> {
    let (listed, only) = (keyword::<Vec<Value>>(schema, "enum")?, schema.get("const"));
    let values = listed.or_else(|| only.map(|only| vec![only.clone()]));
    let (only, count) =
        (only.map(identity), |name| keyword::<f64>(schema, name).map(|it| it.map(|count| count as u64)));
    let values = values.map(|all| all.into_iter().map(|value| (identity(&value), value)));
    let multiple_of: Option<Number> = keyword(schema, "multipleOf")?;
    require!(
        multiple_of.as_ref().is_none_or(|factor| factor.as_f64() > Some(0.0)),
        "multipleOf must be above 0"
    );
    Ok(Node {
        types: types_of(schema)?,
        values: values
            .map(|all| all.filter(|(text, _)| only.as_ref().is_none_or(|only| only == text)).collect()),
        bounds: bounds_of(schema)?,
        multiple_of,
        pattern: keyword(schema, "pattern")?,
        format: match schema.get("format").and_then(Value::as_str) {
            Some("date") => Some(ColumnType::Date),
            Some("date-time") => Some(ColumnType::Timestamptz),
            _ => None,
        },
        has_unique_items: keyword(schema, "uniqueItems")? == Some(true),
        contained: (count("minContains")?.unwrap_or(1), count("maxContains")?.unwrap_or(u64::MAX)),
        required: keyword(schema, "required")?.map(|names| (None, names)).into_iter().collect(),
        ..Node::default()
    })
}

fn members<'a>(
    schema: &'a Value,
    name: &str,
) -> Outcome<impl Iterator<Item = (&'a String, &'a Value)> + use<'a>> {
    require!(schema.get(name).is_none_or(Value::is_object), "{name} must be an object");
    Ok(schema[name].as_object().into_iter().flatten())
}

impl<'a> Parser<'a> {
    /// Notes the URIs in a document.
    fn index(&mut self, value: &'a Value, base: &Arc<str>, is_since_2019: bool) -> Outcome {
        let text = |name: &str| value[name].as_str();
        let id = text("$id").or(text("id").filter(|_| self.reads_plain_id)).map(|id| join(base, id));
        let base =
            &id.as_deref().and_then(|id| id.split('#').next()).map_or_else(|| Arc::clone(base), Arc::from);
        require!(base.len() <= URI_BYTES_MAX, "an $id has more than {URI_BYTES_MAX} bytes");
        let anchors =
            ["$anchor", "$dynamicAnchor"].into_iter().filter_map(text).map(|name| format!("{base}#{name}"));
        for uri in id.clone().into_iter().chain(anchors) {
            self.named.entry(uri.trim_end_matches('#').to_string()).or_insert(value);
        }
        if value.is_object() {
            self.resources.insert(address(value), Arc::clone(base));
        }
        if let Some(name) = dynamic_anchor_of(value) {
            self.dynamic_anchors.entry(name).or_default().entry(Arc::clone(base)).or_insert(value);
        }
        let targets = Vec::from_iter(REFERENCES.into_iter().filter_map(|keyword| {
            let uri = text(keyword)?;
            let is_reference =
                uri.split('#').next().is_some_and(|name| !name.is_empty() && self.named.contains_key(name));
            Some((keyword, if is_reference { uri.to_string() } else { join(base, uri) }))
        }));
        if !targets.is_empty() {
            self.targets.insert(address(value), (targets, is_since_2019 || text("$ref").is_none()));
        }
        let fields = value.as_object().into_iter().flat_map(|fields| fields.values());
        fields
            .chain(value.as_array().into_iter().flatten())
            .try_for_each(|inner| self.index(inner, base, is_since_2019))
    }

    fn find(&self, uri: &str) -> Outcome<&'a Value> {
        let (document, pointer) = uri.split_once('#').unwrap_or((uri, ""));
        let pointed = || self.named.get(document)?.pointer(&percent_decode_str(pointer).decode_utf8_lossy());
        let found = self.named.get(uri).copied().or_else(pointed);
        found.ok_or_else(|| {
            format!(
                "the $ref {uri:.200} is neither in the schema nor in its references; no file or URL is opened"
            )
        })
    }

    fn place(&mut self, name: &'a str, schema: &'a Value) -> usize {
        *self.places.entry(address(schema)).or_insert_with(|| {
            self.met.push((name, schema));
            self.met.len() - 1
        })
    }

    fn place_anchors(&mut self, name: &str) {
        if let Some(anchors) = self.dynamic_anchors.remove(name) {
            let places = anchors
                .into_iter()
                .map(|(resource, schema)| (resource, self.place("$dynamicAnchor", schema)));
            let places = places.collect();
            self.placed_anchors.insert(name.to_string(), places);
        }
    }

    fn node(&mut self, schema: &'a Value) -> Outcome<Node> {
        require!(schema.is_object() || schema.is_boolean(), "expected an object or a boolean");
        let (targets, others_count) = self.targets.remove(&address(schema)).unzip();
        require!(targets.is_some() || schema.get("$ref").is_none(), "$ref must be a string");
        // Their errors count, whether they are used or not.
        for (name, defined) in members(schema, "definitions")?.chain(members(schema, "$defs")?) {
            self.place(name, defined);
        }
        let counted = if others_count == Some(false) { &Value::Bool(true) } else { schema };
        let resource = self.resources.remove(&address(schema)).unwrap_or_default();
        let mut node =
            Node { has_default: schema.get("default").is_some(), resource, ..assertions_of(counted)? };
        self.add_lists(counted, &mut node)?;
        self.add_maps(counted, &mut node)?;
        for (keyword, uri) in targets.unwrap_or_default() {
            let target = self.find(&uri)?;
            node.lists.entry("allOf").or_default().push(self.place(keyword, target));
            // A reference is dynamic only if its static target has the anchor.
            let fragment = uri.split_once('#').map_or("", |(_, fragment)| fragment);
            let anchor = dynamic_anchor_of(target).filter(|name| keyword != "$ref" && *name == fragment);
            node.dynamic_anchor = anchor.inspect(|name| self.place_anchors(name)).map(str::to_string);
        }
        let names = node.maps.values().flat_map(BTreeMap::keys).chain(node.required.values().flatten());
        let texts = names.chain(node.required.keys().flatten()).chain(&node.pattern);
        node.steps = texts.map(|text| 1 + text.len() / 64).sum();
        Ok(node)
    }

    fn add_lists(&mut self, schema: &'a Value, node: &mut Node) -> Outcome {
        let (prefix, rest) =
            if schema["items"].is_array() { ("items", "additionalItems") } else { ("prefixItems", "items") };
        for (name, written) in
            [("allOf", "allOf"), ("anyOf", "anyOf"), ("oneOf", "oneOf"), ("prefixItems", prefix)]
        {
            let Some(list) = schema.get(written) else { continue };
            let list = list.as_array().ok_or_else(|| format!("{written} must be an array"))?;
            node.lists.insert(name, list.iter().map(|inner| self.place(written, inner)).collect());
        }
        // Without other subschemas for the same value, what is not evaluated is what is additional.
        let is_alone =
            IN_PLACE.iter().chain(&REFERENCES).chain(&["contains"]).all(|name| schema.get(name).is_none());
        let unevaluated = [("additionalProperties", "unevaluatedProperties"), ("items", "unevaluatedItems")];
        let unevaluated =
            unevaluated.map(|(plain, written)| (if is_alone { plain } else { written }, written));
        for (name, written) in
            SINGLE.map(|name| (name, name)).into_iter().chain([("items", rest)]).chain(unevaluated)
        {
            if let Some(inner) = schema.get(written) {
                node.lists.entry(name).or_insert(vec![self.place(written, inner)]);
            }
        }
        Ok(())
    }

    fn add_maps(&mut self, schema: &'a Value, node: &mut Node) -> Outcome {
        for written in
            ["properties", "patternProperties", "dependentSchemas", "dependentRequired", "dependencies"]
        {
            let is_dependent = written.starts_with("dependen");
            for (name, inner) in members(schema, written)? {
                if is_dependent && inner.is_array() {
                    let names: Option<BTreeSet<String>> = keyword(&schema[written], name)?;
                    node.required.insert(Some(name.clone()), names.unwrap_or_default());
                } else {
                    let map =
                        node.maps.entry(if is_dependent { "dependentSchemas" } else { written }).or_default();
                    map.insert(name.clone(), self.place(name, inner));
                }
            }
        }
        Ok(())
    }
}
