//! Joins an Avro schema and its references into one schema that the library accepts.
//!
//! Registries hold schemas that the library refuses: with `-` in a namespace, a default of the wrong type, or a type
//! that two references define. The result therefore keeps only what values depend on. Each named type is defined at its
//! first use, under a generated name, and has its real name as its `doc`.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::DIGITS_MAX;
use crate::schemas::error::SchemaFault;
use crate::schemas::limits::{NAME_BYTES_MAX, SCHEMA_DEPTH_MAX};

/// The attribute of a field that holds its default as a JSON text, where the library does not check it.
pub(super) const DEFAULT: &str = "default_json";

const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// The memory for parsing a schema. The library copies a type once for each record around it.
const COPIED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// About what the library needs for a type, a field or a symbol, without its texts.
const NODE_BYTES: usize = 400;

/// Returns the text of a schema that may define the type with this full name. Returns no text twice.
pub(crate) type Load<'a> = &'a mut dyn FnMut(&str) -> Result<Option<String>, SchemaFault>;

pub(super) fn link(text: &str, load: Load<'_>) -> Result<Value, SchemaFault> {
    let mut linker = Linker { load, unused: HashMap::new(), linked: HashMap::new(), copied_bytes: 0 };
    let root = linker.read(text)?;
    linker.link(&root, "", 1)
}

pub(super) fn invalid(cause: impl ToString) -> SchemaFault {
    SchemaFault::Avro { cause: cause.to_string() }
}

struct Linker<'a> {
    load: Load<'a>,
    /// The definitions that are not yet in the result, by full name.
    unused: HashMap<String, Value>,
    /// The generated names of the others.
    linked: HashMap<String, String>,
    copied_bytes: usize,
}

impl Linker<'_> {
    /// Parses a schema, and collects its definitions.
    fn read(&mut self, text: &str) -> Result<Value, SchemaFault> {
        let mut schema = serde_json::from_str(text).map_err(|error| match error.to_string() {
            cause if cause.starts_with("recursion limit") => SchemaFault::TooDeep,
            cause => invalid(cause),
        })?;
        self.collect(&mut schema, "")?;
        Ok(schema)
    }

    /// Moves the definitions in a schema to `unused`, and leaves their names. The JSON parser has bounded the depth.
    fn collect(&mut self, schema: &mut Value, namespace: &str) -> Result<(), SchemaFault> {
        if let Value::Array(branches) = schema {
            return branches.iter_mut().try_for_each(|branch| self.collect(branch, namespace));
        }
        let inner = match schema["type"].as_str() {
            Some("record" | "error" | "enum" | "fixed") => return self.collect_named(schema, namespace),
            Some("array") => "items",
            Some("map") => "values",
            _ => "type",
        };
        schema.get_mut(inner).map_or(Ok(()), |inner| self.collect(inner, namespace))
    }

    fn collect_named(&mut self, schema: &mut Value, namespace: &str) -> Result<(), SchemaFault> {
        let name = schema["name"].as_str().ok_or_else(|| invalid(format_args!("a {} has no name", schema["type"])))?;
        let name = full_name(name, schema["namespace"].as_str().unwrap_or(namespace))?;
        let fields = schema.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten();
        for inner in fields.filter_map(|field| field.get_mut("type")) {
            self.collect(inner, namespace_of(&name))?;
        }
        let definition = std::mem::replace(schema, format!(".{name}").into());
        self.unused.entry(name).or_insert(definition);
        Ok(())
    }

    fn link(&mut self, schema: &Value, namespace: &str, depth: usize) -> Result<Value, SchemaFault> {
        if depth > SCHEMA_DEPTH_MAX {
            return Err(SchemaFault::TooDeep);
        }
        self.count(0, depth)?;
        let mut inner = |inner| self.link(inner, namespace, depth + 1);
        match schema {
            Value::String(name) if PRIMITIVES.contains(&name.as_str()) => Ok(schema.clone()),
            Value::String(name) => self.named(name, namespace, depth),
            Value::Array(branches) => branches.iter().map(inner).collect(),
            Value::Object(_) => match schema["type"].as_str() {
                Some("array") => Ok(json!({ "type": "array", "items": inner(&schema["items"])? })),
                Some("map") => Ok(json!({ "type": "map", "values": inner(&schema["values"])? })),
                Some("bytes") => with_logical_type(json!({ "type": "bytes" }), schema),
                _ => inner(&schema["type"]),
            },
            Value::Null => Err(invalid("a type is missing, or is null instead of \"null\"")),
            other => Err(invalid(format_args!("{other} is not a type"))),
        }
    }

    /// Returns the definition of a type at its first use, and its generated name at later ones.
    fn named(&mut self, name: &str, namespace: &str, depth: usize) -> Result<Value, SchemaFault> {
        let full = full_name(name, namespace)?;
        let is_known = |linker: &Self, name: &str| linker.linked.contains_key(name) || linker.unused.contains_key(name);
        while !is_known(self, &full)
            && let Some(text) = (self.load)(&full)?
        {
            self.read(&text).map_err(|fault| fault.in_reference(&full))?;
        }
        // As in Java, a short name may also mean a type without a namespace.
        let name = if is_known(self, &full) { &full } else { name };
        if let Some(generated) = self.linked.get(name) {
            return Ok(generated.as_str().into());
        }
        let definition = self.unused.remove(name).ok_or_else(|| SchemaFault::Missing { name: name.to_owned() })?;
        self.define(name, &definition, depth)
    }

    fn define(&mut self, name: &str, definition: &Value, depth: usize) -> Result<Value, SchemaFault> {
        let generated = format!("t{}", self.linked.len());
        let mut result = json!({ "type": definition["type"], "name": generated, "doc": name });
        self.linked.insert(name.to_owned(), generated);
        self.count(name.len(), depth)?;
        let list =
            |key: &str| definition[key].as_array().ok_or_else(|| invalid(format_args!("{name} has no list of {key}")));
        match definition["type"].as_str() {
            Some("fixed") => {
                result["size"] = definition["size"].clone();
                return with_logical_type(result, definition);
            }
            Some("enum") => {
                for symbol in list("symbols")? {
                    self.count(symbol.as_str().map_or(0, str::len), depth)?;
                }
                result["symbols"] = definition["symbols"].clone();
            }
            _ => {
                let fields = list("fields")?.iter().map(|field| self.field(field, name, depth));
                result["fields"] = fields.collect::<Result<_, _>>()?;
                result["type"] = "record".into();
            }
        }
        Ok(result)
    }

    fn field(&mut self, field: &Value, record: &str, depth: usize) -> Result<Value, SchemaFault> {
        let name = field["name"].as_str().ok_or_else(|| invalid(format_args!("a field of {record} has no name")))?;
        let default = field.get("default").map(Value::to_string);
        self.count(2 * name.len() + default.as_ref().map_or(0, String::len), depth)?;
        let mut result = json!({ "name": name, DEFAULT: default });
        result["type"] = self.link(&field["type"], namespace_of(record), depth + 1).map_err(|fault| match fault {
            SchemaFault::Avro { cause } => invalid(format_args!("field {name}: {cause}")),
            fault => fault,
        })?;
        Ok(result)
    }

    const fn count(&mut self, text_bytes: usize, depth: usize) -> Result<(), SchemaFault> {
        self.copied_bytes += (NODE_BYTES + text_bytes) * depth;
        if self.copied_bytes > COPIED_BYTES_MAX { Err(SchemaFault::TooManyFields) } else { Ok(()) }
    }
}

/// Keeps the logical types that make bytes readable. All others appear as their underlying type.
fn with_logical_type(mut result: Value, original: &Value) -> Result<Value, SchemaFault> {
    if let Some(logical @ ("decimal" | "big-decimal" | "uuid")) = original["logicalType"].as_str() {
        if original["size"].as_u64() > Some(DIGITS_MAX as u64) {
            return Err(invalid(format_args!("a {logical} has more than {DIGITS_MAX} bytes")));
        }
        result["logicalType"] = logical.into();
        for key in ["precision", "scale"] {
            match original[key].as_u64() {
                Some(digits) if digits > DIGITS_MAX as u64 => {
                    return Err(invalid(format_args!("the {key} of a decimal is more than {DIGITS_MAX}")));
                }
                Some(digits) => result[key] = digits.into(),
                None if original[key].is_null() => {}
                None => return Err(invalid(format_args!("the {key} of a decimal is not a number of digits"))),
            }
        }
    }
    Ok(result)
}

fn full_name(name: &str, namespace: &str) -> Result<String, SchemaFault> {
    let full = if name.contains('.') { name.to_owned() } else { format!("{namespace}.{name}") };
    if full.len() > NAME_BYTES_MAX { Err(SchemaFault::LongName) } else { Ok(full.trim_start_matches('.').to_owned()) }
}

fn namespace_of(full_name: &str) -> &str {
    full_name.rsplit_once('.').map_or("", |(namespace, _)| namespace)
}
