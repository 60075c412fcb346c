//! Writes a decoded Avro value as JSON.

use std::collections::BTreeMap;

use apache_avro::schema::{NamesRef, RecordSchema};
use apache_avro::types::Value;
use apache_avro::{BigDecimal, Schema};

use super::{DIGITS_MAX, TYPE};
use crate::schemas::error::ValueFault;
use crate::schemas::json_text::JsonText;
use crate::schemas::limits::VALUE_DEPTH_MAX;

pub(super) fn convert(value: Value, schema: &Schema, names: &NamesRef<'_>) -> Result<String, ValueFault> {
    let mut json = JsonText::default();
    write(value, schema, names, 1, &mut json)?;
    Ok(json.finish())
}

fn write(
    value: Value,
    schema: &Schema,
    names: &NamesRef<'_>,
    depth: usize,
    json: &mut JsonText,
) -> Result<(), ValueFault> {
    match (value, resolved(schema, names)) {
        (Value::Record(_) | Value::Map(_) | Value::Array(_), _) if depth > VALUE_DEPTH_MAX => {
            Err(ValueFault::TooDeep { depth_max: VALUE_DEPTH_MAX })
        }
        (Value::Union(index, value), Schema::Union(union)) => {
            let records = union.variants().iter().filter(|it| matches!(resolved(it, names), Schema::Record(_)));
            let has_several = records.count() > 1;
            match (*value, resolved(&union.variants()[index as usize], names)) {
                (Value::Record(values), Schema::Record(record))
                    if has_several && depth <= VALUE_DEPTH_MAX && !record.lookup.contains_key(TYPE) =>
                {
                    json.sign(b'{')?;
                    json.member(TYPE)?;
                    json.value(&record.doc)?;
                    finish_record(values, record, names, depth, json)
                }
                (value, branch) => write(value, branch, names, depth, json),
            }
        }
        (Value::Record(values), Schema::Record(record)) => {
            json.sign(b'{')?;
            finish_record(values, record, names, depth, json)
        }
        (Value::Map(values), Schema::Map(map)) => {
            json.sign(b'{')?;
            for (name, value) in BTreeMap::from_iter(values) {
                json.member(&name)?;
                write(value, &map.types, names, depth + 1, json)?;
            }
            json.sign(b'}')
        }
        (Value::Array(values), Schema::Array(array)) => {
            json.sign(b'[')?;
            for value in values {
                json.item();
                write(value, &array.items, names, depth + 1, json)?;
            }
            json.sign(b']')
        }
        (Value::Decimal(unscaled), Schema::Decimal(decimal)) => {
            let scale = i64::try_from(decimal.scale).unwrap_or(i64::MAX);
            json.value(decimal_text(&BigDecimal::new(unscaled.into(), scale))?)
        }
        (Value::BigDecimal(decimal), _) => json.value(decimal_text(&decimal)?),
        (Value::Null, _) => json.value(()),
        (Value::Boolean(value), _) => json.value(value),
        (Value::Int(number), _) => json.value(number),
        (Value::Long(number), _) => json.value(number),
        (Value::Float(number), _) => json.float(number),
        (Value::Double(number), _) => json.float(number),
        (Value::String(text) | Value::Enum(_, text), _) => json.value(text),
        (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => json.bytes(&bytes),
        (Value::Uuid(uuid), _) => json.value(uuid.to_string()),
        // The linker has removed all other logical types.
        (_, schema) => Err(ValueFault::mismatch(format_args!("the type {schema} has no JSON form"))),
    }
}

/// Writes the fields of a record, and its closing brace.
fn finish_record(
    values: Vec<(String, Value)>,
    record: &RecordSchema,
    names: &NamesRef<'_>,
    depth: usize,
    json: &mut JsonText,
) -> Result<(), ValueFault> {
    for ((name, value), field) in values.into_iter().zip(&record.fields) {
        json.member(&name)?;
        write(value, &field.schema, names, depth + 1, json)?;
    }
    json.sign(b'}')
}

fn resolved<'a>(schema: &'a Schema, names: &NamesRef<'a>) -> &'a Schema {
    if let Schema::Ref { name } = schema { names[name] } else { schema }
}

fn decimal_text(decimal: &BigDecimal) -> Result<String, ValueFault> {
    let (unscaled, scale) = decimal.as_bigint_and_exponent();
    // A digit has less than four bits.
    if (unscaled.bits() / 4).max(scale.unsigned_abs()) > DIGITS_MAX as u64 {
        return Err(ValueFault::mismatch(format_args!("a decimal has more than {DIGITS_MAX} digits")));
    }
    Ok(decimal.to_plain_string())
}
