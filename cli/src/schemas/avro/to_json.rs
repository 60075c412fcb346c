//! Writes a decoded Avro value as JSON. The decoder has bounded its depth.

use std::collections::BTreeMap;

use apache_avro::schema::NamesRef;
use apache_avro::types::Value;
use apache_avro::{BigDecimal, Schema};

use super::DIGITS_MAX;
use crate::schemas::error::ValueFault;
use crate::schemas::json_text::JsonText;

pub(super) fn convert(value: Value, schema: &Schema, names: &NamesRef<'_>) -> Result<String, ValueFault> {
    let mut json = JsonText::default();
    write(value, schema, names, &mut json)?;
    Ok(json.finish())
}

fn write(value: Value, schema: &Schema, names: &NamesRef<'_>, json: &mut JsonText) -> Result<(), ValueFault> {
    match (value, schema) {
        (value, Schema::Ref { name }) => write(value, names[name], names, json),
        (Value::Union(index, value), Schema::Union(union)) => {
            write(*value, &union.variants()[index as usize], names, json)
        }
        (Value::Record(values), Schema::Record(record)) => {
            json.sign(b'{')?;
            for ((name, value), field) in values.into_iter().zip(&record.fields) {
                json.member(&name)?;
                write(value, &field.schema, names, json)?;
            }
            json.sign(b'}')
        }
        (Value::Map(values), Schema::Map(map)) => {
            json.sign(b'{')?;
            for (name, value) in BTreeMap::from_iter(values) {
                json.member(&name)?;
                write(value, &map.types, names, json)?;
            }
            json.sign(b'}')
        }
        (Value::Array(values), Schema::Array(array)) => {
            json.sign(b'[')?;
            for value in values {
                json.item();
                write(value, &array.items, names, json)?;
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

fn decimal_text(decimal: &BigDecimal) -> Result<String, ValueFault> {
    let (unscaled, scale) = decimal.as_bigint_and_exponent();
    // A digit has less than four bits.
    if (unscaled.bits() / 4).max(scale.unsigned_abs()) > DIGITS_MAX as u64 {
        return Err(ValueFault::mismatch(format_args!("a decimal has more than {DIGITS_MAX} digits")));
    }
    Ok(decimal.to_plain_string())
}
