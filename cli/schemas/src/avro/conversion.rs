//! Checks that another schema keeps the meaning of the values in a container file.
//!
//! Values pass from one schema to the other as JSON. There, a time is a number without its unit, and bytes are a string
//! in Base64, so the second schema would accept much that it misreads. A field must therefore have the same type in
//! both, or one of the few that [`is_safe`] lists.

use std::collections::BTreeSet;
use std::ptr;

use apache_avro::Schema;
use apache_avro::schema::{NamesRef, SchemaKind};

use super::fields::{resolved, time_type};
use crate::error::ContainerFault;

/// A schema, with the named types that it refers to.
pub(super) struct Resolved<'a> {
    pub(super) root: &'a Schema,
    pub(super) names: &'a NamesRef<'a>,
}

/// Fails for the first field that both schemas have, with different types.
pub(super) fn check(file: &Resolved<'_>, target: &Resolved<'_>) -> Result<(), ContainerFault> {
    let mut pending = vec![("value".to_owned(), file.root, target.root)];
    let mut compared = BTreeSet::new();
    while let Some((field, from, into)) = pending.pop() {
        // Recursive types lead to the same pair again.
        if !compared.insert((ptr::from_ref(from), ptr::from_ref(into))) {
            continue;
        }
        let from = types(from, file.names);
        let into = types(into, target.names);
        let fits = match (from.as_slice(), into.as_slice()) {
            // The field is always null.
            ([], _) => true,
            ([from], [into]) => is_same(from, into) || is_safe(from, into),
            // The order of a union decides which branch takes a value.
            _ => from.len() == into.len() && from.iter().zip(&into).all(|(from, into)| is_same_branch(from, into)),
        };
        if !fits {
            return Err(ContainerFault::OtherType { field, in_file: described(&from), in_schema: described(&into) });
        }
        for (from, into) in from.into_iter().zip(into) {
            pending.extend(common_children(&field, from, into));
        }
    }
    Ok(())
}

/// Returns a type, or the branches of a union, without null.
fn types<'a>(schema: &'a Schema, names: &NamesRef<'a>) -> Vec<&'a Schema> {
    let branches = match schema {
        Schema::Union(union) => union.variants(),
        schema => std::slice::from_ref(schema),
    };
    branches.iter().map(|it| resolved(it, names)).filter(|it| !matches!(it, Schema::Null)).collect()
}

fn is_same(from: &Schema, into: &Schema) -> bool {
    SchemaKind::from(from) == SchemaKind::from(into)
}

/// The JSON of a union names its record, so a record of another name is another branch.
fn is_same_branch(from: &Schema, into: &Schema) -> bool {
    is_same(from, into) && from.name() == into.name()
}

/// Checks whether a different type reads the same value from the JSON, or else refuses it.
const fn is_safe(from: &Schema, into: &Schema) -> bool {
    match (from, into) {
        (Schema::Int, Schema::Long | Schema::Double)
        | (Schema::Long, Schema::Int)
        | (Schema::Float, Schema::Double)
        | (Schema::Enum(_) | Schema::Uuid(_), Schema::String)
        | (Schema::String, Schema::Enum(_) | Schema::Uuid(_)) => true,
        // Only one of the schemas says what the number counts.
        (Schema::Int | Schema::Long, time) | (time, Schema::Int | Schema::Long) => time_type(time).is_some(),
        _ => false,
    }
}

fn common_children<'a, 'b>(field: &str, from: &'a Schema, into: &'b Schema) -> Vec<(String, &'a Schema, &'b Schema)> {
    match (from, into) {
        (Schema::Record(from), Schema::Record(into)) => {
            let common = from.fields.iter().filter_map(|it| Some((it, &into.fields[*into.lookup.get(&it.name)?])));
            common.map(|(from, into)| (format!("{field}.{}", from.name), &from.schema, &into.schema)).collect()
        }
        (Schema::Array(from), Schema::Array(into)) => vec![(format!("{field}.0"), &from.items, &into.items)],
        (Schema::Map(from), Schema::Map(into)) => vec![(format!("{field}.KEY"), &from.types, &into.types)],
        _ => Vec::new(),
    }
}

fn described(types: &[&Schema]) -> String {
    let names: Vec<_> = types.iter().map(|it| format!("{:?}", SchemaKind::from(*it))).collect();
    if names.is_empty() { "Null".to_owned() } else { names.join(" or ") }
}
