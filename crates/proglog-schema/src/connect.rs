//! The schemas of Kafka Connect's JSON converter, and the logical types of Connect and Debezium.

use serde_json::Value;

use crate::shape::{ColumnType, FieldShape, Nesting, PRECISION_MAX, Shape, Spelling};

const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
/// The scale of a column whose values each have their own, as those of PostgreSQL's plain `numeric`.
const VARIABLE_SCALE: u8 = 20;

/// What the member `schema` of an envelope declares. `None` if it is no schema of Connect.
pub fn connect_shape(schema: &str) -> Option<Shape> {
    match serde_json::from_str(schema).ok()? {
        Value::Null => Some(Shape::Open),
        schema => shape_of(&schema, &mut Nesting::new(true)).filter(|shape| *shape != Shape::JSON),
    }
}

/// Times in nanoseconds stay longs, since those of a table have microseconds.
pub(crate) fn logical_shape(name: &str, is_latin1: bool) -> Option<Shape> {
    let (of, spelling) = match name.rsplit_once('.')? {
        ("org.apache.kafka.connect.data" | "io.debezium.time", "Date") => (ColumnType::Date, Spelling::Days),
        ("org.apache.kafka.connect.data" | "io.debezium.time", "Time") => {
            (ColumnType::Time, Spelling::Millis)
        }
        ("org.apache.kafka.connect.data", "Timestamp") => (ColumnType::Timestamptz, Spelling::Millis),
        ("io.debezium.time", "Timestamp") => (ColumnType::Timestamp, Spelling::Millis),
        ("io.debezium.time", "MicroTime") => (ColumnType::Time, Spelling::Micros),
        ("io.debezium.time", "MicroTimestamp") => (ColumnType::Timestamp, Spelling::Micros),
        ("io.debezium.time", "ZonedTimestamp" | "IsoTimestamp") => (ColumnType::Timestamptz, Spelling::Json),
        ("io.debezium.data", "VariableScaleDecimal") => {
            (ColumnType::Decimal(PRECISION_MAX, VARIABLE_SCALE), Spelling::VariableScale { is_latin1 })
        }
        _ => return None,
    };
    Some(Shape::Scalar(of, spelling))
}

fn shape_of(schema: &Value, nesting: &mut Nesting) -> Option<Shape> {
    let (name, key) = (schema["name"].as_str().unwrap_or_default(), std::ptr::from_ref(schema).addr());
    if name == DECIMAL {
        return decimal(&schema["parameters"]["scale"]);
    }
    if let Some(shape) = logical_shape(name, false) {
        return Some(shape);
    }
    let inner = |schema: &Value, nesting: &mut Nesting| shape_of(schema, nesting).unwrap_or(Shape::Open);
    let scalar = |of| Shape::Scalar(of, Spelling::Quoted);
    Some(match schema["type"].as_str()? {
        "boolean" => scalar(ColumnType::Boolean),
        "int8" | "int16" | "int32" | "int64" => scalar(ColumnType::Long),
        "float" | "double" | "float32" | "float64" => scalar(ColumnType::Double),
        "string" => scalar(ColumnType::String),
        "bytes" => Shape::Scalar(ColumnType::Binary, Spelling::Base64),
        "array" => nesting.enter(key, 1, |nesting| Shape::List(inner(&schema["items"], nesting).into())),
        "map" if schema["keys"]["type"] == "string" => {
            nesting.enter(key, 1, |nesting| Shape::Map(inner(&schema["values"], nesting).into()))
        }
        // Its entries are an array of pairs.
        "map" => Shape::JSON,
        "struct" => {
            let fields = schema["fields"].as_array()?;
            nesting.enter(key, fields.len(), |nesting| {
                let field = |it: &Value| Some(FieldShape::new(it["field"].as_str()?, inner(it, nesting)));
                Shape::Struct(fields.iter().filter_map(field).collect())
            })
        }
        _ => return None,
    })
}

fn decimal(scale: &Value) -> Option<Shape> {
    let scale: i16 =
        scale.as_str().map_or_else(|| scale.as_i64()?.try_into().ok(), |text| text.parse().ok())?;
    let of = ColumnType::decimal(PRECISION_MAX.into(), scale.max(0) as usize).unwrap_or(ColumnType::String);
    Some(Shape::Scalar(of, Spelling::Unscaled(scale)))
}
