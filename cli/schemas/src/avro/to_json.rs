//! Writes a decoded Avro value as JSON.

use std::collections::BTreeMap;

use apache_avro::schema::{NamesRef, RecordSchema};
use apache_avro::types::Value;
use apache_avro::{BigDecimal, Schema};

use super::fields::{resolved, time_type};
use super::from_json::{branch_of, type_name};
use super::{DIGITS_MAX, TYPE};
use crate::error::ValueFault;
use crate::json_text::{JsonText, Mark};
use crate::limits::VALUE_DEPTH_MAX;

pub(super) fn write(
    value: Value,
    schema: &Schema,
    names: &NamesRef<'_>,
    depth: usize,
    json: &mut JsonText,
) -> Result<(), ValueFault> {
    if let Some(time) = time_type(schema) {
        json.mark(Mark::Time(time));
    }
    match (value, resolved(schema, names)) {
        (Value::Record(_) | Value::Map(_) | Value::Array(_), _) if depth > VALUE_DEPTH_MAX => {
            Err(ValueFault::TooDeep { depth_max: VALUE_DEPTH_MAX })
        }
        (Value::Union(index, value), Schema::Union(union)) => {
            write_union(*value, index, union.variants(), names, depth, json)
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
        (Value::Int(number) | Value::Date(number) | Value::TimeMillis(number), _) => json.value(number),
        (
            Value::Long(number)
            | Value::TimeMicros(number)
            | Value::TimestampMillis(number)
            | Value::TimestampMicros(number)
            | Value::TimestampNanos(number)
            | Value::LocalTimestampMillis(number)
            | Value::LocalTimestampMicros(number)
            | Value::LocalTimestampNanos(number),
            _,
        ) => json.value(number),
        (Value::Float(number), _) => json.float(number),
        (Value::Double(number), _) => json.float(number),
        (Value::String(text) | Value::Enum(_, text), _) => json.value(text),
        (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => json.bytes(&bytes),
        (Value::Uuid(uuid), _) => json.value(uuid.to_string()),
        // The linker has removed all other logical types.
        (_, schema) => Err(ValueFault::mismatch(format_args!("the type {schema} has no JSON form"))),
    }
}

/// Writes the bare value if the encoder would choose the same branch for it. Otherwise names the branch.
fn write_union(
    value: Value,
    index: u32,
    branches: &[Schema],
    names: &NamesRef<'_>,
    depth: usize,
    json: &mut JsonText,
) -> Result<(), ValueFault> {
    let branch = resolved(&branches[index as usize], names);
    if branches.iter().filter(|it| !matches!(it, Schema::Null)).count() < 2 {
        return write(value, branch, names, depth, json);
    }
    let all = || branches.iter().map(|it| resolved(it, names));
    let records = || all().filter_map(|it| if let Schema::Record(record) = it { Some(record) } else { None });
    let names_branch = |member: &String| all().any(|it| type_name(it) == *member);
    let value = match (value, branch) {
        (Value::Record(values), Schema::Record(record))
            if records().count() > 1 && depth <= VALUE_DEPTH_MAX && !record.lookup.contains_key(TYPE) =>
        {
            json.sign(b'{')?;
            json.member(TYPE)?;
            json.value(&record.doc)?;
            return finish_record(values, record, names, depth, json);
        }
        (value, _) => value,
    };
    // Objects are judged by their members' names, because converting them back at each level would take too long.
    let is_ambiguous = match &value {
        Value::Null | Value::Array(_) => false,
        Value::Record(values) => records().count() > 1 || matches!(&values[..], [(member, _)] if names_branch(member)),
        Value::Map(values) => {
            let has_fields_of = |record: &RecordSchema| {
                record.fields.len() == values.len() && record.fields.iter().all(|it| values.contains_key(&it.name))
            };
            values.len() == 1 && values.keys().all(names_branch)
                || records().any(|record| values.contains_key(TYPE) || has_fields_of(record))
        }
        scalar => {
            let start = json.position();
            write(scalar.clone(), branch, names, depth, json)?;
            if branch_of(json.since(start), branches, names) == Some(index) {
                return Ok(());
            }
            json.truncate(start);
            true
        }
    };
    if !is_ambiguous {
        return write(value, branch, names, depth, json);
    }
    json.mark(Mark::Branch);
    json.sign(b'{')?;
    json.member(&type_name(branch))?;
    write(value, branch, names, depth, json)?;
    json.sign(b'}')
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

fn decimal_text(decimal: &BigDecimal) -> Result<String, ValueFault> {
    let (unscaled, scale) = decimal.as_bigint_and_exponent();
    // A digit has less than four bits.
    if (unscaled.bits() / 4).max(scale.unsigned_abs()) > DIGITS_MAX as u64 {
        return Err(ValueFault::mismatch(format_args!("a decimal has more than {DIGITS_MAX} digits")));
    }
    Ok(decimal.to_plain_string())
}
