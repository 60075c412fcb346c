//! The type of a whole value, and whether the conditions of a filter fit it.

use prost_reflect::MessageDescriptor;
use tidelog_proto::filter::ValueCondition;
use tidelog_proto::text::Clock;

use super::avro::AvroSchema;
use super::error::Misfit;
use super::field_type::{Absent, FieldType};
use super::protobuf;

/// How many fields or symbols an error lists.
const LISTED_MAX: usize = 30;

#[derive(Clone, Debug)]
pub(super) enum ValueType {
    Avro(AvroSchema),
    Protobuf(MessageDescriptor),
}

impl ValueType {
    /// Checks that values of this type can have the field of a condition, and that it compares with the operand.
    pub(super) fn check(&self, condition: ValueCondition<'_>) -> Result<(), Misfit> {
        let path = condition.path();
        let types = match self {
            Self::Avro(schema) => schema.field_types(path),
            Self::Protobuf(message) => protobuf::field_type(message, path).map(|it| vec![it]),
        };
        let types = types.map_err(|absent| no_field(path, &absent))?;
        let Some(operand) = condition.operand() else { return Ok(()) };
        let field = || dotted(path);
        let check = |field_type| match field_type {
            FieldType::Time(time) if time.unit_ns.is_none() || !is_number(&operand) => {
                // Whether a text is a time does not depend on the clock.
                let read = time.of_operand(&operand, &Clock::utc(0));
                read.map(drop).map_err(|cause| Misfit::NotATime { field: field(), cause })
            }
            FieldType::Number if !is_number(&operand) => {
                Err(Misfit::NotANumber { field: field(), operand: operand.to_string() })
            }
            FieldType::Symbols(symbols) if !condition.is_bound() && !symbols.iter().any(|it| *it == operand) => {
                Err(Misfit::NotASymbol { field: field(), operand: operand.to_string(), symbols: listed(&symbols) })
            }
            FieldType::Nested if condition.is_bound() => Err(Misfit::Unordered { field: field() }),
            _ => Ok(()),
        };
        types
            .into_iter()
            .map(check)
            .reduce(|first, next| first.or_else(|misfit| next.or(Err(misfit))))
            .unwrap_or(Ok(()))
    }
}

/// Checks whether the operand of a condition is a number, or one of the texts that stand for floats, such as `NaN`.
pub(super) fn is_number(operand: &str) -> bool {
    operand.parse::<f64>().is_ok()
}

fn no_field(path: &[String], absent: &Absent) -> Misfit {
    let parent = dotted(&path[..absent.depth]);
    let advice = match absent.known.len() {
        0 if absent.is_list => format!("{parent} is a list, whose first item is {parent}.0"),
        0 => format!("{parent} has no fields"),
        _ => format!("{parent} has the fields {}", listed(&absent.known)),
    };
    Misfit::NoField { field: dotted(&path[..=absent.depth]), advice }
}

fn listed(names: &[String]) -> String {
    let more = if names.len() > LISTED_MAX { ", ..." } else { "" };
    format!("{}{more}", names[..names.len().min(LISTED_MAX)].join(", "))
}

fn dotted(path: &[String]) -> String {
    path.iter().fold("value".to_owned(), |field, name| field + "." + name)
}
