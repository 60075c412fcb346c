//! Converts JSON to an Avro value. Numbers are read from their text, so that decimals and large integers stay exact.

use std::collections::{BTreeMap, HashMap};

use apache_avro::schema::{DecimalSchema, NamesRef, RecordField, RecordSchema};
use apache_avro::types::Value;
use apache_avro::{BigDecimal, Decimal, Schema, Uuid};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use super::fields::time_type;
use super::linker::DEFAULT;
use super::{DIGITS_MAX, TYPE};
use crate::error::EncodeError;
use crate::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};

/// The bytes that one conversion may read and build. Nested unions and defaults can take exponential work.
const WORK_BYTES_MAX: usize = 8 * VALUE_BYTES_MAX;

/// What each step counts besides its text.
const STEP_BYTES: usize = 256;

/// The JSON of an empty cell.
const EMPTY: &str = r#""""#;

type Members<'a> = BTreeMap<String, &'a RawValue>;

pub(super) fn convert(
    json: &RawValue,
    is_row: bool,
    schema: &Schema,
    names: &NamesRef<'_>,
) -> Result<Value, EncodeError> {
    Conversion { names, work_bytes: 0, is_default: false, is_row }.value(json.get(), schema, 1)
}

/// Returns the index of the branch that a value without members gets in a union.
pub(super) fn branch_of(json: &str, branches: &[Schema], names: &NamesRef<'_>) -> Option<u32> {
    let scalars = Conversion { names, work_bytes: 0, is_default: false, is_row: false };
    let fit = |(index, branch)| {
        let schema = scalars.resolved(branch);
        Some(Fit { index, schema, value: scalars.scalar(json, schema)? })
    };
    best((0..).zip(branches).filter_map(fit).collect(), json, 0).ok()?.map(|fit| fit.index)
}

struct Conversion<'a> {
    names: &'a NamesRef<'a>,
    work_bytes: usize,
    /// Whether the JSON is the default of a field. That has one character for each byte, instead of base64.
    is_default: bool,
    /// Whether the JSON holds the cells of a CSV row.
    is_row: bool,
}

/// A branch of a union that a value fits.
struct Fit<'a> {
    index: u32,
    schema: &'a Schema,
    value: Value,
}

impl<'a> Conversion<'a> {
    fn value(&mut self, json: &str, schema: &'a Schema, depth: usize) -> Result<Value, EncodeError> {
        self.count(json.len())?;
        if depth > VALUE_DEPTH_MAX && json.starts_with(['{', '[']) {
            return Err(EncodeError::TooDeep);
        }
        let unexpected = || unexpected(json, &describe(schema));
        match schema {
            Schema::Ref { name } => self.value(json, self.names[name], depth),
            Schema::Union(union) => self.union(json, union.variants(), depth),
            Schema::Record(record) => self.record(&members(json).ok_or_else(unexpected)?, record, depth + 1),
            Schema::Array(array) => {
                let items: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| unexpected())?;
                let mut values = Vec::new();
                for (index, item) in items.into_iter().enumerate() {
                    values.push(self.value(item.get(), &array.items, depth + 1).map_err(|error| error.within(index))?);
                }
                Ok(Value::Array(values))
            }
            Schema::Map(map) => {
                let mut values = HashMap::new();
                for (name, member) in members(json).ok_or_else(unexpected)? {
                    let value = self.value(member.get(), &map.types, depth + 1).map_err(|error| error.within(&name))?;
                    values.insert(name, value);
                }
                Ok(Value::Map(values))
            }
            _ => self.scalar(json, schema).ok_or_else(unexpected),
        }
    }

    fn record(&mut self, members: &Members<'_>, record: &'a RecordSchema, depth: usize) -> Result<Value, EncodeError> {
        if let Some(name) = members.keys().find(|name| !record.lookup.contains_key(*name)) {
            return Err(EncodeError::mismatch("the schema has no such field").within(name));
        }
        let mut values = Vec::new();
        for field in &record.fields {
            self.count(field.name.len())?;
            let value = match members.get(&field.name) {
                Some(cell) if self.is_row && !self.is_default && cell.get() == EMPTY => self.empty_cell(field, depth),
                Some(member) => self.value(member.get(), &field.schema, depth),
                None => self.default(field, depth),
            };
            values.push((field.name.clone(), value.map_err(|error| error.within(&field.name))?));
        }
        Ok(Value::Record(values))
    }

    /// Returns the first that the field allows: null, an empty text, or its default.
    fn empty_cell(&mut self, field: &'a RecordField, depth: usize) -> Result<Value, EncodeError> {
        self.value("null", &field.schema, depth)
            .or_else(|_| self.value(EMPTY, &field.schema, depth))
            .or_else(|_| self.default(field, depth))
    }

    fn default(&mut self, field: &'a RecordField, depth: usize) -> Result<Value, EncodeError> {
        let default = field.custom_attributes.get(DEFAULT).and_then(serde_json::Value::as_str);
        let was_default = std::mem::replace(&mut self.is_default, true);
        let value = self.value(default.unwrap_or("null"), &field.schema, depth);
        self.is_default = was_default;
        value.map_err(|error| match error {
            EncodeError::Mismatch { .. } => EncodeError::mismatch("it is missing, and has no valid default"),
            error => error,
        })
    }

    /// Chooses the branch that `@type` or `{"NAME": value}` names, or else the one that the value fits best.
    fn union(&mut self, json: &str, branches: &'a [Schema], depth: usize) -> Result<Value, EncodeError> {
        let mut members = members(json).unwrap_or_default();
        if let Some((index, record)) = self.named_record(&members, branches) {
            members.remove(TYPE);
            return Ok(Value::Union(index, Box::new(self.record(&members, record, depth + 1)?)));
        }
        let named = members.first_key_value().filter(|_| members.len() == 1).and_then(|(name, member)| {
            let (index, branch) = (0..).zip(branches).find(|(_, it)| type_name(self.resolved(it)) == *name)?;
            Some((index, branch, member.get()))
        });
        // An optional value needs no name, and a default has none. There, an object is first taken as it is.
        let has_choice = !self.is_default && branches.iter().filter(|it| !matches!(it, Schema::Null)).count() > 1;
        if let Some((index, branch, member)) = named.filter(|_| has_choice) {
            match self.value(member, branch, depth) {
                Err(EncodeError::Mismatch { .. }) => {}
                value => return Ok(Value::Union(index, Box::new(value?))),
            }
        }
        let mut fits = Vec::new();
        let mut inner_errors = Vec::new();
        for (index, branch) in (0..).zip(branches) {
            match self.value(json, branch, depth) {
                // The specification gives a default to the first branch that it fits.
                Ok(value) if self.is_default => return Ok(Value::Union(index, Box::new(value))),
                Ok(value) => fits.push(Fit { index, schema: self.resolved(branch), value }),
                Err(EncodeError::Mismatch { path, .. }) if path.is_empty() => {}
                Err(error @ EncodeError::Mismatch { .. }) => inner_errors.push(error),
                Err(error) => return Err(error),
            }
        }
        if let Some(Fit { index, value, .. }) = best(fits, json, members.len())? {
            return Ok(Value::Union(index, Box::new(value)));
        }
        if let Some((index, branch, member)) = named {
            return Ok(Value::Union(index, Box::new(self.value(member, branch, depth)?)));
        }
        if inner_errors.len() == 1 {
            return Err(inner_errors.remove(0));
        }
        let expected: Vec<_> = branches.iter().map(|branch| describe(self.resolved(branch))).collect();
        Err(unexpected(json, &expected.join(" or ")))
    }

    /// Returns the branch that the member `@type` names, with its index.
    fn named_record(&self, members: &Members<'_>, branches: &'a [Schema]) -> Option<(u32, &'a RecordSchema)> {
        let name: String = serde_json::from_str(members.get(TYPE)?.get()).ok()?;
        (0..).zip(branches).find_map(|(index, branch)| match self.resolved(branch) {
            Schema::Record(it) if it.doc.as_ref() == Some(&name) && !it.lookup.contains_key(TYPE) => Some((index, it)),
            _ => None,
        })
    }

    fn scalar(&self, json: &str, schema: &Schema) -> Option<Value> {
        let text: Option<String> = json.starts_with('"').then(|| serde_json::from_str(json).ok()).flatten();
        // Numbers and booleans may be in quotes, as those of a CSV row are.
        let word = text.as_deref().unwrap_or(json);
        // Data frames write whole numbers as 7.0. In a union, such a number prefers a double.
        let whole = word.strip_suffix(".0").unwrap_or(word);
        let is_special = matches!(word, "NaN" | "Infinity" | "-Infinity");
        let bytes = || -> Option<Vec<u8>> {
            let text = text.as_ref()?;
            if self.is_default {
                text.chars().map(|it| u8::try_from(it).ok()).collect()
            } else {
                STANDARD.decode(text).ok()
            }
        };
        match schema {
            Schema::Null => (json == "null").then_some(Value::Null),
            // Spreadsheets write TRUE, and data frames True.
            Schema::Boolean => word.to_ascii_lowercase().parse().ok().map(Value::Boolean),
            Schema::Int => whole.parse().ok().map(Value::Int),
            Schema::Long => whole.parse().ok().map(Value::Long),
            Schema::Float => word.parse().ok().filter(|it: &f32| it.is_finite() || is_special).map(Value::Float),
            Schema::Double => word.parse().ok().filter(|it: &f64| it.is_finite() || is_special).map(Value::Double),
            Schema::String => text.map(Value::String),
            Schema::Bytes => bytes().map(Value::Bytes),
            Schema::Fixed(fixed) => bytes().filter(|it| it.len() == fixed.size).map(|it| Value::Fixed(fixed.size, it)),
            Schema::Enum(schema) => {
                let (index, symbol) = (0..).zip(&schema.symbols).find(|(_, symbol)| Some(*symbol) == text.as_ref())?;
                Some(Value::Enum(index, symbol.clone()))
            }
            Schema::Decimal(_) if self.is_default => Decimal::new(bytes()?).ok().map(Value::Decimal),
            Schema::Decimal(schema) => unscaled(&decimal(word)?, schema).map(Value::Decimal),
            Schema::BigDecimal => decimal(word).map(Value::BigDecimal),
            Schema::Uuid(_) if self.is_default => Uuid::from_slice(&bytes()?).ok().map(Value::Uuid),
            Schema::Uuid(_) => Uuid::parse_str(&text?).ok().map(Value::Uuid),
            _ => {
                let time = time_type(schema)?;
                let count = whole.parse().ok().or_else(|| time.count(word))?;
                if is_int(schema) { count.try_into().ok().map(Value::Int) } else { Some(Value::Long(count)) }
            }
        }
    }

    fn resolved(&self, schema: &'a Schema) -> &'a Schema {
        if let Schema::Ref { name } = schema { self.names[name] } else { schema }
    }

    const fn count(&mut self, bytes: usize) -> Result<(), EncodeError> {
        self.work_bytes += STEP_BYTES + bytes;
        if self.work_bytes > WORK_BYTES_MAX { Err(EncodeError::TooLarge) } else { Ok(()) }
    }
}

/// Returns the branch that changes a value least. Fails if two records fit equally: they are different events.
fn best<'a>(mut fits: Vec<Fit<'a>>, json: &str, member_count: usize) -> Result<Option<Fit<'a>>, EncodeError> {
    let rank = |fit: &Fit<'_>| match fit.schema {
        Schema::Record(record) if record.fields.len() == member_count => 0,
        Schema::Enum(_) => 0,
        Schema::String | Schema::Map(_) => 1,
        Schema::Double => 3,
        Schema::Float => 4,
        Schema::Int | Schema::Long if json.contains('.') => 5,
        time if time_type(time).is_some() && json.contains('.') => 5,
        _ => 2,
    };
    fits.sort_by_key(rank);
    match fits.as_slice() {
        [first, second, ..] if matches!(first.schema, Schema::Record(_)) && rank(first) == rank(second) => {
            Err(EncodeError::Ambiguous { first: type_name(first.schema), second: type_name(second.schema) })
        }
        _ => Ok(fits.into_iter().next()),
    }
}

fn members(json: &str) -> Option<Members<'_>> {
    json.starts_with('{').then(|| serde_json::from_str(json).ok()).flatten()
}

fn decimal(text: &str) -> Option<BigDecimal> {
    let number: BigDecimal =
        Some(text).filter(|text| text.len() <= DIGITS_MAX + "-0.".len() && !text.contains('_'))?.parse().ok()?;
    (number.fractional_digit_count().unsigned_abs() <= DIGITS_MAX as u64).then_some(number)
}

/// Returns `None` if the number would be rounded, or has too many digits.
fn unscaled(number: &BigDecimal, schema: &DecimalSchema) -> Option<Decimal> {
    let scaled = number.with_scale(i64::try_from(schema.scale).ok()?);
    if scaled != *number || scaled.digits() > schema.precision.get() as u64 {
        return None;
    }
    Decimal::new(scaled.into_bigint_and_exponent().0.to_signed_bytes_be()).ok()
}

/// Returns the name by which Avro's own JSON selects a branch.
pub(super) fn type_name(schema: &Schema) -> String {
    match time_type(schema) {
        Some(_) if is_int(schema) => "int".to_owned(),
        Some(_) => "long".to_owned(),
        None => schema.doc().cloned().unwrap_or_else(|| schema.to_string().to_lowercase()),
    }
}

/// Checks whether a time has 32 bits.
const fn is_int(time: &Schema) -> bool {
    matches!(time, Schema::Date | Schema::TimeMillis)
}

fn describe(schema: &Schema) -> String {
    match schema {
        Schema::Bytes => "bytes in base64".to_owned(),
        Schema::Fixed(fixed) => format!("{} bytes in base64", fixed.size),
        Schema::Enum(schema) if schema.symbols.len() <= 10 => format!("one of {}", schema.symbols.join(", ")),
        Schema::Decimal(it) => format!("a decimal of {} digits, {} of them after the point", it.precision, it.scale),
        _ if let Some(time) = time_type(schema) => {
            format!("{} or {}, with no finer digits than the field", type_name(schema), time.example())
        }
        _ => type_name(schema),
    }
}

fn unexpected(json: &str, expected: &str) -> EncodeError {
    EncodeError::mismatch(format_args!("expected {expected}, found {json:.40}"))
}
