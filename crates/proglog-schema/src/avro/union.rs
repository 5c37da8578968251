//! Which branch of a union a JSON value stands for.
//!
//! A union is written as its bare value. Where that would be read as another branch, it is named as in Avro's JSON encoding:
//! `{"long": 7}`. Decoding asks the encoder about that, so the two cannot disagree.

use super::encode::{Distance, Encoding, Origin};
use super::graph::{Kind, Type, split};
use super::logical::Logical;
use crate::cell::is_null_marker;
use crate::document::{Fields, read};
use crate::varint;
use crate::walk::{Outcome, Walk};
use crate::warnings::Warnings;

/// A value that was encoded by one branch on trial.
struct Fit {
    index: usize,
    bytes: Vec<u8>,
    warnings: Warnings,
    distance: Distance,
}

/// The JSON types that decoding writes for a type, as bits.
fn json_types(Type { kind, logical, .. }: &Type) -> u8 {
    let [boolean, number, string, array, object] = [1, 2, 4, 8, 16];
    match kind {
        _ if matches!(logical, Some(Logical::Decimal(_))) => number,
        Kind::Null | Kind::Union(_) => 0,
        Kind::Boolean => boolean,
        Kind::Int | Kind::Long => number,
        // NaN and the infinities are strings.
        Kind::Float | Kind::Double => number | string,
        Kind::Bytes | Kind::String | Kind::Enum { .. } | Kind::Fixed(_) => string,
        Kind::Array(_) => array,
        Kind::Map(_) | Kind::Record(_) => object,
    }
}

/// Whether two branches are written as the same JSON type.
fn can_be_confused(types: &[Type], branches: &[usize]) -> bool {
    let mut seen = 0;
    branches.iter().map(|of| json_types(&types[*of])).any(|own| {
        let is_shared = seen & own != 0;
        seen |= own;
        is_shared
    })
}

/// The name of such a type has a meaning, so a value that fits two of them equally well is refused.
fn is_named_type(of: &Type) -> bool {
    matches!(of.kind, Kind::Record(_) | Kind::Enum { .. } | Kind::Fixed(_))
}

/// The indexes of the branches to try for a bare value. Those that may change it come last.
fn preference(types: &[Type], branches: &[usize], json: &str, origin: Origin) -> Vec<usize> {
    let kind = |index: &usize| &types[branches[*index]].kind;
    let is_null = json == if origin == Origin::Cell { r#""""# } else { "null" };
    let mut order =
        Vec::from_iter((0..branches.len()).filter(|index| is_null || !matches!(kind(index), Kind::Null)));
    order.sort_by_key(|index| match kind(index) {
        Kind::Null => 0,
        Kind::String if origin == Origin::Cell => 1,
        Kind::Double => 3,
        Kind::Float => 4,
        _ => 2,
    });
    order
}

/// The index of the branch that `{"name": value}` names, and that value. A short name must be unique.
fn named_branch<'j>(types: &[Type], branches: &[usize], json: &'j str) -> Option<(usize, &'j str)> {
    let mut members = json.starts_with('{').then(|| read::<Fields<'j>>(json).ok())??;
    let (name, inner) = members.pop_first().filter(|_| members.is_empty())?;
    let names = || branches.iter().map(|of| types[*of].name.as_str());
    let mut by_short_name =
        names().enumerate().filter(|(_, full)| split(full).1 == name).map(|(index, _)| index);
    let by_short_name = by_short_name.next().filter(|_| by_short_name.next().is_none());
    Some((names().position(|full| full == name).or(by_short_name)?, inner.get()))
}

/// Whether the decoded `json` of a branch needs its name. So it does once `walk` is used up, since a name is never wrong.
pub(super) fn needs_name(
    types: &[Type],
    branches: &[usize],
    index: usize,
    json: &[u8],
    walk: &mut Walk,
) -> bool {
    if json == b"null" || !can_be_confused(types, branches) {
        return false;
    }
    if walk.spend(branches.len() + json.len() / 16).is_err() {
        return true;
    }
    let json = str::from_utf8(json).expect("JSON is text");
    let (out, warnings) = (&mut Vec::new(), &mut Warnings::default());
    let mut encoding = Encoding::new(types, out, warnings);
    let looks_named = named_branch(types, branches, json).is_some_and(|(other, inner)| {
        encoding.try_branch(branches, other, inner, Origin::Document, walk).is_ok()
    });
    encoding.distance_max = Distance::Exact;
    let mut fits_exactly = |index: usize| {
        encoding
            .try_branch(branches, index, json, Origin::Document, walk)
            .is_ok_and(|fit| fit.distance == Distance::Exact)
    };
    let order = preference(types, branches, json, Origin::Document);
    let (before, after) = order.split_at(order.iter().position(|at| *at == index).expect("it is not null"));
    let is_named = |index: usize| is_named_type(&types[branches[index]]);
    let mut rivals =
        before.iter().chain(after[1..].iter().filter(|other| is_named(index) && is_named(**other)));
    // A value that breaks its logical type is named, so that it is refused, and not taken for another branch.
    looks_named || rivals.any(|other| fits_exactly(*other)) || !fits_exactly(index) || walk.spend(0).is_err()
}

impl Encoding<'_> {
    fn branch(
        &mut self,
        branches: &[usize],
        index: usize,
        json: &str,
        origin: Origin,
        walk: &mut Walk,
    ) -> Outcome {
        varint::put(index as i64, self.out);
        self.value(branches[index], json, origin, walk)
    }

    /// Leaves the encoding as it is.
    fn try_branch(
        &mut self,
        branches: &[usize],
        index: usize,
        json: &str,
        origin: Origin,
        walk: &mut Walk,
    ) -> Outcome<Fit> {
        let (start, warnings) = (self.out.len(), std::mem::take(self.warnings));
        let distance = std::mem::replace(&mut self.distance, Distance::Exact);
        let outcome = self.branch(branches, index, json, origin, walk);
        let fit = Fit {
            index,
            bytes: self.out.split_off(start),
            warnings: std::mem::replace(self.warnings, warnings),
            distance: std::mem::replace(&mut self.distance, distance),
        };
        outcome.map(|()| fit)
    }

    pub(super) fn union(
        &mut self,
        branches: &[usize],
        json: &str,
        origin: Origin,
        walk: &mut Walk,
    ) -> Outcome {
        walk.spend(branches.len())?;
        let types = self.types;
        let cell = (origin == Origin::Cell).then(|| read::<String>(json)).transpose()?;
        let named = match origin {
            Origin::Document | Origin::Cell => named_branch(types, branches, cell.as_deref().unwrap_or(json)),
            Origin::Row | Origin::Default => None,
        };
        let by_name = |own: &mut Self, walk: &mut Walk| {
            named.map(|(index, inner)| own.try_branch(branches, index, inner, Origin::Document, walk))
        };
        let null = branches.iter().position(|of| matches!(types[*of].kind, Kind::Null));
        let null = null.filter(|_| cell.as_deref().is_some_and(is_null_marker));
        let order = preference(types, branches, json, origin);
        // The usual union has only null and one type, and needs no trial.
        if let ([only], None, None) = (&order[..], named, null) {
            return self.branch(branches, *only, json, origin, walk);
        }
        // Only there does decoding write names. A cell stays a string where one fits.
        let is_name_first = origin == Origin::Document && can_be_confused(types, branches);
        let first = if is_name_first { by_name(self, walk) } else { None };
        let fit = match first {
            Some(Ok(fit)) => fit,
            first => match (self.best_fit(branches, order, json, origin, walk), null) {
                (Ok(fit), _) => fit,
                (Err(_), Some(index)) => self.try_branch(branches, index, "null", Origin::Document, walk)?,
                (Err(reason), None) => first.or_else(|| by_name(self, walk)).unwrap_or(Err(reason))?,
            },
        };
        self.out.extend(fit.bytes);
        self.warnings.absorb(fit.warnings);
        self.distance = self.distance.max(fit.distance);
        Ok(())
    }

    /// The first of the branches that a bare value is nearest to.
    fn best_fit(
        &mut self,
        branches: &[usize],
        order: Vec<usize>,
        json: &str,
        origin: Origin,
        walk: &mut Walk,
    ) -> Outcome<Fit> {
        let (types, distance_max) = (self.types, self.distance_max);
        let type_of = |fit: &Fit| &types[branches[fit.index]];
        let (mut best, mut longest) = (Vec::<Fit>::new(), String::new());
        for index in order {
            self.distance_max = best.first().map_or(distance_max, |fit| fit.distance.min(distance_max));
            let tried = self.try_branch(branches, index, json, origin, walk);
            self.distance_max = distance_max;
            match (tried, best.first().map(|fit| fit.distance)) {
                (Ok(fit), Some(distance)) if fit.distance >= distance => {
                    best.extend((fit.distance == distance).then_some(fit))
                }
                (Ok(fit), _) => best = vec![fit],
                // The longest error is mostly that of the nearest branch.
                (Err(reason), _) if reason.len() >= longest.len() => longest = reason,
                (Err(_), _) => {}
            }
            walk.spend(1)?;
            // By the specification, a default is of the first branch that it fits.
            let is_final = |fit: &Fit| {
                origin == Origin::Default || fit.distance == Distance::Exact && !is_named_type(type_of(fit))
            };
            if best.first().is_some_and(is_final) {
                break;
            }
        }
        let mut best = best.into_iter();
        let first = best
            .next()
            .ok_or_else(|| if longest.is_empty() { "nothing fits".to_string() } else { longest })?;
        match best.find(|other| is_named_type(type_of(&first)) && is_named_type(type_of(other))) {
            None => Ok(first),
            Some(other) => {
                let [one, other] = [&first, &other].map(|fit| &type_of(fit).name);
                Err(format!(
                    "it fits both {one:.80} and {other:.80}: name its branch, as in {{\"{one:.80}\": VALUE}}"
                ))
            }
        }
    }
}
