//! The Parquet schema of some columns, as appendix A of Iceberg's specification maps the types.

use std::sync::Arc;

use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::errors::Result;
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};
use proglog_schema::ColumnType;

use crate::columns::{Column, Role};
use crate::evidence::Kind;

pub(super) fn schema_of(columns: &[Column]) -> Result<SchemaDescriptor> {
    Ok(SchemaDescriptor::new(Arc::new(
        Type::group_type_builder("table").with_fields(types_of(columns)?).build()?,
    )))
}

fn types_of(columns: &[Column]) -> Result<Vec<TypePtr>> {
    columns.iter().map(|column| type_of(column).map(Arc::new)).collect()
}

fn type_of(Column { id, name, kind, children, role, .. }: &Column) -> Result<Type> {
    let repetition = if *role == Some(Role::Required) { Repetition::REQUIRED } else { Repetition::OPTIONAL };
    let group = Type::group_type_builder(name).with_id(Some(*id)).with_repetition(repetition);
    let (repeated, logical) = match kind {
        Kind::Struct => return group.with_fields(types_of(children)?).build(),
        Kind::List => ("list", LogicalType::List),
        Kind::Map => ("key_value", LogicalType::Map),
        Kind::Scalar(of) => {
            let leaf = Type::primitive_type_builder(name, physical_type(*of))
                .with_id(Some(*id))
                .with_repetition(repetition)
                .with_logical_type(logical_type(*of));
            let ColumnType::Decimal(precision, scale) = *of else { return leaf.build() };
            let is_fixed = physical_type(*of) == Physical::FIXED_LEN_BYTE_ARRAY;
            let leaf = if is_fixed { leaf.with_length(width_of(*of) as i32) } else { leaf };
            return leaf.with_precision(precision.into()).with_scale(scale.into()).build();
        }
    };
    let repeated = Type::group_type_builder(repeated).with_repetition(Repetition::REPEATED);
    let repeated = repeated.with_fields(types_of(children)?).build()?;
    group.with_logical_type(Some(logical)).with_fields(vec![repeated.into()]).build()
}

pub(super) fn physical_type(of: ColumnType) -> Physical {
    match of {
        ColumnType::Boolean => Physical::BOOLEAN,
        ColumnType::Date | ColumnType::Decimal(..=9, _) => Physical::INT32,
        ColumnType::Long | ColumnType::Decimal(10..=18, _) => Physical::INT64,
        ColumnType::Time | ColumnType::Timestamp | ColumnType::Timestamptz => Physical::INT64,
        ColumnType::Decimal(..) => Physical::FIXED_LEN_BYTE_ARRAY,
        ColumnType::Double => Physical::DOUBLE,
        ColumnType::String | ColumnType::Json | ColumnType::Binary => Physical::BYTE_ARRAY,
    }
}

/// The bytes of a number of this type.
pub(super) fn width_of(of: ColumnType) -> usize {
    match (physical_type(of), of) {
        (Physical::INT32, _) => 4,
        (Physical::FIXED_LEN_BYTE_ARRAY, ColumnType::Decimal(precision, _)) => {
            let bits_with_sign = 10u128.pow(precision.into()).ilog2() + 2;
            bits_with_sign.div_ceil(8) as usize
        }
        _ => 8,
    }
}

fn logical_type(of: ColumnType) -> Option<LogicalType> {
    Some(match of {
        ColumnType::Boolean | ColumnType::Long | ColumnType::Double | ColumnType::Binary => return None,
        ColumnType::String | ColumnType::Json => LogicalType::String,
        ColumnType::Date => LogicalType::Date,
        ColumnType::Time => LogicalType::time(false, TimeUnit::MICROS),
        ColumnType::Timestamp => LogicalType::timestamp(false, TimeUnit::MICROS),
        ColumnType::Timestamptz => LogicalType::timestamp(true, TimeUnit::MICROS),
        ColumnType::Decimal(precision, scale) => LogicalType::decimal(scale.into(), precision.into()),
    })
}
