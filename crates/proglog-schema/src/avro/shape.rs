//! The columns of an Avro schema.

use super::graph::{Avro, Kind, Type};
use super::logical::{Clock, Logical};
use crate::shape::{ColumnType, PRECISION_MAX, Shape, Spelling};

pub(crate) fn shape(schema: &Avro) -> Shape {
    match without_null(schema, schema.root) {
        Type { kind: Kind::Record(fields), .. } => Shape::Fields(
            fields.iter().map(|field| (field.name.clone(), column(without_null(schema, field.of)))).collect(),
        ),
        other => Shape::Single(column(other)),
    }
}

fn without_null(schema: &Avro, of: usize) -> &Type {
    let Kind::Union(branches) = &schema.types[of].kind else { return &schema.types[of] };
    let mut others = branches.iter().map(|of| &schema.types[*of]).filter(|it| !matches!(it.kind, Kind::Null));
    others.next().filter(|_| others.next().is_none()).unwrap_or(&schema.types[of])
}

fn column(Type { kind, logical, .. }: &Type) -> (ColumnType, Spelling) {
    let counted = |of, unit_nanos: &u32| match unit_nanos {
        1_000_000 => (of, Spelling::AvroMillis),
        1000 => (of, Spelling::Avro),
        // The times of a table have microseconds.
        _ => (ColumnType::Long, Spelling::Avro),
    };
    let of = match (logical, kind) {
        (Some(Logical::Clock(Clock::Time(unit))), _) => return counted(ColumnType::Time, unit),
        (Some(Logical::Clock(Clock::Timestamp(unit))), _) => return counted(ColumnType::Timestamptz, unit),
        (Some(Logical::Clock(Clock::LocalTimestamp(unit))), _) => {
            return counted(ColumnType::Timestamp, unit);
        }
        (Some(Logical::Clock(Clock::Date)), _) => ColumnType::Date,
        // So a later schema with more digits keeps the column.
        (Some(Logical::Decimal(it)), _) => {
            ColumnType::decimal(it.precision.max(PRECISION_MAX.into()), it.scale).unwrap_or(ColumnType::Json)
        }
        (_, Kind::Boolean) => ColumnType::Boolean,
        (_, Kind::Int | Kind::Long) => ColumnType::Long,
        (_, Kind::Float | Kind::Double) => ColumnType::Double,
        (_, Kind::Bytes | Kind::Fixed(_)) => ColumnType::Binary,
        (_, Kind::String | Kind::Enum { .. }) => ColumnType::String,
        (_, _) => ColumnType::Json,
    };
    (of, Spelling::Avro)
}
