//! The columns of a Protobuf message.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::lenient::declared_name;
use super::to_json::{ANY, has_own_form};
use crate::shape::{ColumnType, FieldShape, Nesting, Shape, Spelling};

pub(crate) fn shape(message: &MessageDescriptor, is_typed: bool) -> Shape {
    fields_of(message, &mut Nesting::new(is_typed))
}

fn key_of(full_name: &str) -> usize {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(full_name) as usize
}

fn fields_of(message: &MessageDescriptor, nesting: &mut Nesting) -> Shape {
    nesting.enter(key_of(message.full_name()), message.fields().len(), |nesting| {
        let fields = message.fields().map(|field| FieldShape {
            tag: Some(format!("{}#{}", message.full_name(), field.number())),
            ..FieldShape::new(declared_name(field.name()), shape_of(&field, nesting))
        });
        Shape::Struct(fields.collect())
    })
}

fn shape_of(field: &FieldDescriptor, nesting: &mut Nesting) -> Shape {
    let key = key_of(field.full_name());
    match field.kind() {
        Kind::Message(entry) if field.is_map() => nesting.enter(key, 1, |nesting| {
            Shape::Map(single(&entry.map_entry_value_field().kind(), nesting).into())
        }),
        kind if field.is_list() => {
            nesting.enter(key, 1, |nesting| Shape::List(single(&kind, nesting).into()))
        }
        kind => single(&kind, nesting),
    }
}

fn single(kind: &Kind, nesting: &mut Nesting) -> Shape {
    let of = match kind {
        Kind::Bool => ColumnType::Boolean,
        Kind::Float | Kind::Double => ColumnType::Double,
        Kind::Uint64 | Kind::Fixed64 => ColumnType::Decimal(20, 0),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 | Kind::Uint32 | Kind::Fixed32 => ColumnType::Long,
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => ColumnType::Long,
        Kind::String | Kind::Enum(_) => ColumnType::String,
        Kind::Bytes => return Shape::Scalar(ColumnType::Binary, Spelling::Base64),
        Kind::Message(inner) => {
            match (inner.full_name().strip_prefix("google.protobuf."), inner.get_field_by_name("value")) {
                (Some("Timestamp"), _) => ColumnType::Timestamptz,
                (Some(name), Some(wrapped))
                    if name.ends_with("Value") && wrapped.kind().as_message().is_none() =>
                {
                    return single(&wrapped.kind(), nesting);
                }
                _ if has_own_form(inner) || inner.full_name() == ANY => ColumnType::Json,
                _ => return fields_of(inner, nesting),
            }
        }
    };
    Shape::Scalar(of, Spelling::Quoted)
}
