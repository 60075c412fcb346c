//! Finds enough stack for the values of a schema. Without optimisation, the library takes 33 KB for each level.

use std::collections::HashMap;
use std::{panic, thread};

use apache_avro::Schema;
use apache_avro::schema::Name;

use crate::schemas::limits::VALUE_DEPTH_MAX;

/// The library's levels in the deepest value. It also counts the union and the reference around each type.
pub(super) const LEVELS_MAX: usize = 3 * (VALUE_DEPTH_MAX + 1);

/// The levels that fit into the 2 MiB of any thread.
const USUAL_LEVELS_MAX: usize = 32;

/// Room for [`LEVELS_MAX`] levels. Only the used part takes memory.
const LARGE_STACK_BYTES: usize = 24 * 1024 * 1024;

/// The stack on which values are converted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stack {
    Current,
    /// That of a new thread, for a deep or recursive schema.
    Large,
}

impl Stack {
    pub(super) fn of(schema: &Schema) -> Self {
        if levels(schema, &mut HashMap::new()) <= USUAL_LEVELS_MAX { Self::Current } else { Self::Large }
    }

    pub(super) fn run<T: Send>(self, convert: impl FnOnce() -> T + Send) -> T {
        match self {
            Self::Current => convert(),
            Self::Large => thread::scope(|scope| {
                let started = thread::Builder::new().stack_size(LARGE_STACK_BYTES).spawn_scoped(scope, convert);
                started.expect("a thread can be started").join().unwrap_or_else(|cause| panic::resume_unwind(cause))
            }),
        }
    }
}

/// Returns the most levels of a value. Each type is defined at its first use, so one that is not `known` is recursive.
fn levels<'a>(schema: &'a Schema, known: &mut HashMap<&'a Name, usize>) -> usize {
    let count = 1 + match schema {
        Schema::Ref { name } => return known.get(name).map_or(LEVELS_MAX, |count| count + 1),
        Schema::Record(record) => record.fields.iter().map(|field| levels(&field.schema, known)).max().unwrap_or(0),
        Schema::Union(union) => union.variants().iter().map(|branch| levels(branch, known)).max().unwrap_or(0),
        Schema::Array(array) => levels(&array.items, known),
        Schema::Map(map) => levels(&map.types, known),
        _ => 0,
    };
    known.extend(schema.name().map(|name| (name, count)));
    count
}
