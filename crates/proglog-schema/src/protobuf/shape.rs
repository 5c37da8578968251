//! The columns of a Protobuf message.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::lenient::declared_name;
use crate::shape::{ColumnType, Shape, Spelling};

pub(crate) fn shape(message: &MessageDescriptor) -> Shape {
    Shape::Fields(
        message
            .fields()
            .map(|field| (declared_name(field.name()).to_string(), (column(&field), Spelling::Protobuf)))
            .collect(),
    )
}

fn column(field: &FieldDescriptor) -> ColumnType {
    match field.kind() {
        _ if field.is_list() || field.is_map() => ColumnType::Json,
        Kind::Bool => ColumnType::Boolean,
        Kind::Float | Kind::Double => ColumnType::Double,
        Kind::Uint64 | Kind::Fixed64 => ColumnType::Decimal(20, 0),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 | Kind::Uint32 | Kind::Fixed32 => ColumnType::Long,
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => ColumnType::Long,
        Kind::String | Kind::Enum(_) => ColumnType::String,
        Kind::Bytes => ColumnType::Binary,
        Kind::Message(inner) => {
            match (inner.full_name().strip_prefix("google.protobuf."), inner.get_field_by_name("value")) {
                (Some("Timestamp"), _) => ColumnType::Timestamptz,
                (Some(name), Some(wrapped))
                    if name.ends_with("Value") && wrapped.kind().as_message().is_none() =>
                {
                    column(&wrapped)
                }
                _ => ColumnType::Json,
            }
        }
    }
}
