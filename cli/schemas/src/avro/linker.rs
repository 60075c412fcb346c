//! Joins an Avro schema and its references into one schema that the library accepts.
//!
//! Registries hold schemas that the library refuses: with `-` in a namespace, a default of the wrong type, or a type
//! that two references define. The result therefore keeps only what values depend on. Each named type is defined at its
//! first use, under a generated name, and has its real name as its `doc`.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde_json::{Value, json};

use super::DIGITS_MAX;
use crate::error::SchemaFault;
use crate::limits::{NAME_BYTES_MAX, SCHEMA_DEPTH_MAX};

/// The attribute of a field that holds its default as a JSON text, where the library does not check it.
pub(super) const DEFAULT: &str = "default_json";

const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// The logical types of times, with the types that hold them, and Debezium's names for them. Debezium sets no logical
/// type, and its timestamps are columns without a zone.
const TIMES: [(&str, &str, Option<&str>); 9] = [
    ("date", "int", Some("io.debezium.time.Date")),
    ("time-millis", "int", Some("io.debezium.time.Time")),
    ("time-micros", "long", Some("io.debezium.time.MicroTime")),
    ("timestamp-millis", "long", None),
    ("timestamp-micros", "long", None),
    ("timestamp-nanos", "long", None),
    ("local-timestamp-millis", "long", Some("io.debezium.time.Timestamp")),
    ("local-timestamp-micros", "long", Some("io.debezium.time.MicroTimestamp")),
    ("local-timestamp-nanos", "long", Some("io.debezium.time.NanoTimestamp")),
];

/// How many types an error lists.
const LISTED_MAX: usize = 10;

/// The memory for parsing a schema. The library copies a type once for each record around it.
const COPIED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// About what the library needs for a type, a field or a symbol, without its texts.
const NODE_BYTES: usize = 400;

/// Returns the text of a schema that may define the type with this full name. Returns no text twice.
pub(crate) type Load<'a> = &'a mut dyn FnMut(&str) -> Result<Option<String>, SchemaFault>;

pub(super) struct Linked {
    pub(super) schema: Value,
    /// Whether the schema is the union of a list of definitions.
    pub(super) lists_types: bool,
}

/// A named type in a text.
#[derive(PartialEq, Eq)]
pub(crate) struct Definition {
    pub name: String,
    /// Whether it is defined within another type.
    pub(crate) is_nested: bool,
    /// The checksum of its JSON.
    checksum: u32,
}

/// Links the type with this name, or else the whole text.
pub(super) fn link(text: &str, name: Option<&str>, load: Load<'_>) -> Result<Linked, SchemaFault> {
    let mut linker = Linker::new(load);
    let mut root = linker.read(text)?;
    if let Some(name) = name {
        root = format!(".{}", linker.choose(name)?).into();
    }
    // Collecting has replaced each definition by its name after a dot.
    let is_definition = |branch: &Value| branch.as_str().is_some_and(|name| name.starts_with('.'));
    let lists_types = root.as_array().is_some_and(|branches| branches.iter().all(is_definition));
    Ok(Linked { schema: linker.link(&root, "", 1)?, lists_types })
}

/// Returns the named types that a text defines.
pub(crate) fn definitions(text: &str) -> Result<Vec<Definition>, SchemaFault> {
    let mut load = |_: &str| Ok(None);
    let mut linker = Linker::new(&mut load);
    let root = linker.read(text)?;
    let outermost = root.as_array().map_or(std::slice::from_ref(&root), Vec::as_slice);
    let outermost: HashSet<_> = outermost.iter().filter_map(|it| it.as_str()?.strip_prefix('.')).collect();
    let definition = |(name, json): (String, Value)| Definition {
        is_nested: !outermost.contains(name.as_str()),
        checksum: crc32fast::hash(json.to_string().as_bytes()),
        name,
    };
    Ok(linker.unused.into_iter().map(definition).collect())
}

/// Replaces the comments that Java's parser allows by spaces, so that errors keep their lines and columns.
pub(crate) fn without_comments(text: &str) -> Cow<'_, str> {
    static STRING_OR_COMMENT: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#""(?:[^"\\]|\\.)*"|//.*|/\*(?s:.*?)\*/"#).expect("the pattern is valid"));
    STRING_OR_COMMENT.replace_all(text, |found: &Captures<'_>| match &found[0] {
        string if string.starts_with('"') => string.to_owned(),
        comment => comment.replace(|sign| sign != '\n', " "),
    })
}

pub(super) fn invalid(cause: impl ToString) -> SchemaFault {
    SchemaFault::Avro { cause: cause.to_string() }
}

struct Linker<'a> {
    load: Load<'a>,
    /// The definitions that are not yet in the result, by full name.
    unused: BTreeMap<String, Value>,
    /// The generated names of the others.
    linked: HashMap<String, String>,
    copied_bytes: usize,
}

impl<'a> Linker<'a> {
    fn new(load: Load<'a>) -> Self {
        Self { load, unused: BTreeMap::new(), linked: HashMap::new(), copied_bytes: 0 }
    }

    /// Returns the full name of the type that a user has named, with or without its namespace.
    fn choose(&mut self, name: &str) -> Result<String, SchemaFault> {
        let known = self.unused.keys().take(LISTED_MAX).cloned().collect::<Vec<_>>().join(", ");
        let suffix = format!(".{name}");
        while !self.unused.contains_key(name) {
            match self.unused.keys().filter(|full| full.ends_with(&suffix)).collect::<Vec<_>>()[..] {
                [] => {}
                [only] => return Ok(only.clone()),
                [first, second, ..] => {
                    return Err(SchemaFault::ShortName {
                        name: name.into(),
                        first: first.into(),
                        second: second.into(),
                    });
                }
            }
            let Some(text) = (self.load)(name)? else {
                return Err(SchemaFault::UnknownMessage { name: name.to_owned(), known });
            };
            self.read(&text).map_err(|fault| fault.in_reference(name))?;
        }
        Ok(name.to_owned())
    }

    /// Parses a schema, and collects its definitions.
    fn read(&mut self, text: &str) -> Result<Value, SchemaFault> {
        let mut schema = serde_json::from_str(&without_comments(text)).map_err(|error| match error.to_string() {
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
                _ if let Some(time) = time_type(schema) => Ok(time),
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

/// Returns the type of a time. As the specification says, a logical type on another underlying type is ignored.
fn time_type(schema: &Value) -> Option<Value> {
    let (logical, underlying, _) = TIMES.into_iter().find(|(logical, underlying, debezium)| {
        let is_named = match schema["logicalType"].as_str() {
            Some(name) => name == *logical,
            None => debezium.is_some() && schema["connect.name"].as_str() == *debezium,
        };
        is_named && schema["type"] == *underlying
    })?;
    Some(json!({ "type": underlying, "logicalType": logical }))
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
