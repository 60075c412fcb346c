//! Lists which request fields hold messages or lists, according to the API's protobuf descriptors.

use std::collections::HashMap;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet};

/// The request types of all calls.
#[derive(Debug)]
pub(crate) struct MessageShapes {
    shapes: Vec<Shape>,
    /// The request type of each call, by path: `/package.Service/Method`.
    requests: HashMap<String, ShapeId>,
}

/// Identifies a message type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShapeId(usize);

/// The fields of a message type that can take far more memory when decoded than on the wire, by field number.
#[derive(Debug, Default)]
struct Shape {
    fields: HashMap<u32, Field>,
}

/// A field that needs memory even if it is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    /// A nested message.
    Message(ShapeId),
    /// An item of a list of bytes or strings.
    Element,
}

impl MessageShapes {
    /// Builds the table from encoded protobuf descriptor sets, one per package.
    ///
    /// # Panics
    /// Never: the descriptors are built into this program, and a test reads them.
    pub(crate) fn new(packages: &[&[u8]]) -> Self {
        let sets = packages.iter().map(|descriptors| FileDescriptorSet::decode(*descriptors));
        let files = sets.flat_map(|set| set.expect("descriptors are made with this program").file);
        let files: Vec<FileDescriptorProto> = files.collect();
        let mut found: Vec<(String, &DescriptorProto)> = Vec::new();
        for file in &files {
            found.extend(file.message_type.iter().flat_map(|message| nested(&format!(".{}", file.package()), message)));
        }
        let ids: HashMap<&str, ShapeId> =
            found.iter().enumerate().map(|(place, (name, _))| (name.as_str(), ShapeId(place))).collect();
        let shapes = found.iter().map(|(_, message)| {
            let fields = message.field.iter().filter_map(|field| Some((number(field)?, kind(field, &ids)?)));
            Shape { fields: fields.collect() }
        });
        let mut requests = HashMap::new();
        for file in &files {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    requests.extend(ids.get(method.input_type()).map(|id| (path, *id)));
                }
            }
        }
        Self { shapes: shapes.collect(), requests }
    }

    /// Returns the request type of a call.
    pub(crate) fn request(&self, path: &str) -> Option<ShapeId> {
        self.requests.get(path).copied()
    }

    /// Returns the kind of a field if it is a nested message or a list item. Both kinds take memory even when empty.
    pub(crate) fn field(&self, shape: ShapeId, number: u32) -> Option<Field> {
        self.shapes.get(shape.0)?.fields.get(&number).copied()
    }
}

/// Returns a message type and its nested types, with their full names.
fn nested<'a>(scope: &str, message: &'a DescriptorProto) -> Vec<(String, &'a DescriptorProto)> {
    let name = format!("{scope}.{}", message.name());
    let mut found: Vec<_> = message.nested_type.iter().flat_map(|inner| nested(&name, inner)).collect();
    found.push((name, message));
    found
}

fn number(field: &FieldDescriptorProto) -> Option<u32> {
    u32::try_from(field.number()).ok()
}

fn kind(field: &FieldDescriptorProto, ids: &HashMap<&str, ShapeId>) -> Option<Field> {
    match field.r#type() {
        Type::Message => ids.get(field.type_name()).copied().map(Field::Message),
        Type::Bytes | Type::String if field.label() == Label::Repeated => Some(Field::Element),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::api::{FILE_DESCRIPTOR_SET, PEER_DESCRIPTOR_SET};

    use super::*;

    #[test]
    fn requests_are_found_by_path_with_the_fields_that_multiply_memory() {
        let shapes = MessageShapes::new(&[FILE_DESCRIPTOR_SET, PEER_DESCRIPTOR_SET]);
        let produce = shapes.request("/tidelog.v1.Broker/Produce").unwrap();
        assert_eq!(shapes.field(produce, 1), None, "acks is a number");
        let Some(Field::Message(batch)) = shapes.field(produce, 3) else { panic!("batches are messages") };
        assert!(matches!(shapes.field(batch, 2), Some(Field::Message(_))), "a topic");
        assert_eq!(shapes.field(batch, 4), None, "one record batch");
        assert_eq!(shapes.request("/tidelog.v1.Broker/Nothing"), None);
        let link = shapes.request("/tidelog.peer.v1.Peer/Link").unwrap();
        assert!(matches!(shapes.field(link, 2), Some(Field::Message(_))), "a request");
    }
}
