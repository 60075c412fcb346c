//! Finds enough stack for the values of a schema. Without optimisation, the library takes 33 KB for each level.

use std::collections::HashMap;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{OnceLock, mpsc};
use std::{io, thread};

use apache_avro::Schema;
use apache_avro::schema::Name;

use crate::limits::VALUE_DEPTH_MAX;

/// The library's levels in the deepest value. It also counts the union and the reference around each type.
pub(super) const LEVELS_MAX: usize = 3 * (VALUE_DEPTH_MAX + 1);

/// The levels that fit into the 2 MiB of any thread.
const USUAL_LEVELS_MAX: usize = 32;

/// Room for [`LEVELS_MAX`] levels. Only the used part takes memory.
const LARGE_STACK_BYTES: usize = 24 * 1024 * 1024;

type Conversion = Box<dyn FnOnce() + Send>;

/// The one thread that converts the values of deep or recursive schemas. It lasts as long as the process.
#[derive(Debug)]
pub(super) struct LargeStack(mpsc::SyncSender<Conversion>);

impl LargeStack {
    /// Returns the thread if a schema needs it, and starts it for the first such schema.
    pub(super) fn for_schema(schema: &Schema) -> io::Result<Option<&'static Self>> {
        static STARTED: OnceLock<LargeStack> = OnceLock::new();
        if levels(schema, &mut HashMap::new()) <= USUAL_LEVELS_MAX {
            return Ok(None);
        }
        if STARTED.get().is_none() {
            let (sender, conversions) = mpsc::sync_channel::<Conversion>(1);
            let builder = thread::Builder::new().name("avro".to_owned()).stack_size(LARGE_STACK_BYTES);
            builder.spawn(move || conversions.into_iter().for_each(|convert| convert()))?;
            // If another caller was faster, this thread ends with its sender.
            STARTED.get_or_init(|| Self(sender));
        }
        Ok(STARTED.get())
    }

    /// Waits for a conversion. A panic in it continues in the caller.
    pub(super) fn run<T: Send + 'static>(&self, convert: impl FnOnce() -> T + Send + 'static) -> T {
        let (reply, result) = mpsc::sync_channel(1);
        let conversion = move || drop(reply.send(panic::catch_unwind(AssertUnwindSafe(convert))));
        self.0.send(Box::new(conversion)).expect("the thread never ends");
        result.recv().expect("each conversion replies").unwrap_or_else(|cause| panic::resume_unwind(cause))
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
