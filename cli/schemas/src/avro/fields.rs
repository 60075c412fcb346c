//! Finds the types that a field of an Avro value can have.

use std::ptr;

use apache_avro::Schema;
use apache_avro::schema::NamesRef;

use super::TYPE;
use crate::field_type::{Absent, FieldType};
use crate::time::{DAY_NS, MICROSECOND_NS, MILLISECOND_NS, Scale, TimeType};

/// Returns the types at the end of a path, except null. Unions on the way make them several.
pub(super) fn field_types(root: &Schema, names: &NamesRef<'_>, path: &[String]) -> Result<Vec<FieldType>, Absent> {
    let mut schemas = branches(vec![root], names);
    for (depth, name) in path.iter().enumerate() {
        let inner: Vec<_> = schemas.iter().filter_map(|schema| child(schema, name)).collect();
        if inner.is_empty() {
            let fields = schemas.iter().flat_map(|it| if let Schema::Record(it) = it { &it.fields[..] } else { &[] });
            let is_list = schemas.iter().any(|schema| matches!(schema, Schema::Array(_)));
            return Err(Absent { depth, known: fields.map(|field| field.name.clone()).collect(), is_list });
        }
        schemas = branches(inner, names);
    }
    Ok(schemas.into_iter().filter(|schema| !matches!(schema, Schema::Null)).map(field_type).collect())
}

pub(super) const fn time_type(schema: &Schema) -> Option<TimeType> {
    let (scale, unit_ns) = match schema {
        Schema::Date => (Scale::WallClock, DAY_NS),
        Schema::TimeMillis => (Scale::TimeOfDay, MILLISECOND_NS),
        Schema::TimeMicros => (Scale::TimeOfDay, MICROSECOND_NS),
        Schema::TimestampMillis => (Scale::Instant, MILLISECOND_NS),
        Schema::TimestampMicros => (Scale::Instant, MICROSECOND_NS),
        Schema::TimestampNanos => (Scale::Instant, 1),
        Schema::LocalTimestampMillis => (Scale::WallClock, MILLISECOND_NS),
        Schema::LocalTimestampMicros => (Scale::WallClock, MICROSECOND_NS),
        Schema::LocalTimestampNanos => (Scale::WallClock, 1),
        _ => return None,
    };
    Some(TimeType { scale, unit_ns: Some(unit_ns) })
}

pub(super) fn resolved<'a>(schema: &'a Schema, names: &NamesRef<'a>) -> &'a Schema {
    if let Schema::Ref { name } = schema { names[name] } else { schema }
}

fn child<'a>(schema: &'a Schema, name: &str) -> Option<&'a Schema> {
    static TYPE_NAME: Schema = Schema::String;
    match schema {
        Schema::Record(record) => match record.lookup.get(name) {
            Some(index) => Some(&record.fields[*index].schema),
            None => (name == TYPE).then_some(&TYPE_NAME),
        },
        Schema::Map(map) => Some(&map.types),
        Schema::Array(array) => name.parse::<usize>().is_ok().then_some(&array.items),
        _ => None,
    }
}

/// Replaces unions by their branches. Returns each type once, because recursive types would multiply.
fn branches<'a>(schemas: Vec<&'a Schema>, names: &NamesRef<'a>) -> Vec<&'a Schema> {
    let variants = |schema: &'a Schema| match schema {
        Schema::Union(union) => union.variants(),
        schema => std::slice::from_ref(schema),
    };
    let mut branches: Vec<_> = schemas.into_iter().flat_map(variants).map(|it| resolved(it, names)).collect();
    branches.sort_by_key(|schema| ptr::from_ref(*schema));
    branches.dedup_by_key(|schema| ptr::from_ref(*schema));
    branches
}

fn field_type(schema: &Schema) -> FieldType {
    match schema {
        Schema::Int | Schema::Long | Schema::Float | Schema::Double | Schema::Decimal(_) | Schema::BigDecimal => {
            FieldType::Number
        }
        Schema::Boolean => FieldType::boolean(),
        Schema::Enum(it) => FieldType::Symbols(it.symbols.clone()),
        Schema::Record(_) | Schema::Map(_) | Schema::Array(_) => FieldType::Nested,
        _ => time_type(schema).map_or(FieldType::Other, FieldType::Time),
    }
}
