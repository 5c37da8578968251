//! The columns of an Avro schema.

use super::graph::{Avro, Kind, Type};
use super::logical::{Clock, Logical};
use crate::connect::logical_shape;
use crate::shape::{ColumnType, FieldShape, Nesting, PRECISION_MAX, Shape, Spelling};

pub(crate) fn shape(schema: &Avro, is_typed: bool) -> Shape {
    shape_of(schema, schema.root, &mut Nesting::new(is_typed))
}

fn shape_of(schema: &Avro, of: usize, nesting: &mut Nesting) -> Shape {
    let of = without_null(schema, of);
    let found = &schema.types[of];
    let connect_name = found.connect_name.as_deref().filter(|_| nesting.is_typed && found.logical.is_none());
    if let Some(shape) = connect_name.and_then(|name| logical_shape(name, true)) {
        return shape;
    }
    match &found.kind {
        Kind::Record(fields) => nesting.enter(of, fields.len(), |nesting| {
            let fields = fields.iter().map(|field| FieldShape {
                aliases: field.aliases.clone(),
                ..FieldShape::new(&field.name, shape_of(schema, field.of, nesting))
            });
            Shape::Struct(fields.collect())
        }),
        Kind::Array(items) => {
            nesting.enter(of, 1, |nesting| Shape::List(shape_of(schema, *items, nesting).into()))
        }
        Kind::Map(values) => {
            nesting.enter(of, 1, |nesting| Shape::Map(shape_of(schema, *values, nesting).into()))
        }
        _ => scalar(found),
    }
}

fn without_null(schema: &Avro, of: usize) -> usize {
    let Kind::Union(branches) = &schema.types[of].kind else { return of };
    let mut others = branches.iter().copied().filter(|of| !matches!(schema.types[*of].kind, Kind::Null));
    others.next().filter(|_| others.next().is_none()).unwrap_or(of)
}

fn scalar(Type { kind, logical, .. }: &Type) -> Shape {
    let counted = |of, unit_nanos: &u32| match unit_nanos {
        1_000_000 => Shape::Scalar(of, Spelling::Millis),
        1000 => Shape::Scalar(of, Spelling::Micros),
        // The times of a table have microseconds.
        _ => Shape::Scalar(ColumnType::Long, Spelling::Quoted),
    };
    let of = match (logical, kind) {
        (Some(Logical::Clock(Clock::Time(unit))), _) => return counted(ColumnType::Time, unit),
        (Some(Logical::Clock(Clock::Timestamp(unit))), _) => return counted(ColumnType::Timestamptz, unit),
        (Some(Logical::Clock(Clock::LocalTimestamp(unit))), _) => {
            return counted(ColumnType::Timestamp, unit);
        }
        (Some(Logical::Clock(Clock::Date)), _) => return Shape::Scalar(ColumnType::Date, Spelling::Days),
        // So a later schema with more digits keeps the column.
        (Some(Logical::Decimal(it)), _) => {
            ColumnType::decimal(it.precision.max(PRECISION_MAX.into()), it.scale).unwrap_or(ColumnType::Json)
        }
        (_, Kind::Boolean) => ColumnType::Boolean,
        (_, Kind::Int | Kind::Long) => ColumnType::Long,
        (_, Kind::Float | Kind::Double) => ColumnType::Double,
        (_, Kind::Bytes | Kind::Fixed(_)) => return Shape::Scalar(ColumnType::Binary, Spelling::Latin1),
        (_, Kind::String | Kind::Enum { .. }) => ColumnType::String,
        (_, _) => ColumnType::Json,
    };
    Shape::Scalar(of, Spelling::Quoted)
}
