//! Finds the `.avsc` file that defines an Avro type, whatever the file is called.

use std::fs;
use std::path::{Path, PathBuf};

use super::{Files, text_of, unreadable};
use crate::avro::{Definition, definitions};
use crate::error::SchemaFault;
use crate::limits::CATALOG_FILES_MAX;

/// The named types in the folder of a schema, and in further folders with their subfolders.
pub(super) struct Catalog {
    entries: Vec<Entry>,
    invalid: Vec<(PathBuf, SchemaFault)>,
}

struct Entry {
    path: PathBuf,
    is_sibling: bool,
    definition: Definition,
}

impl Catalog {
    /// Reads the files. An invalid one is no error, because the schema may not need it.
    pub(super) fn read(own_folder: &Path, folders: &[PathBuf]) -> Result<Self, SchemaFault> {
        let mut paths = Vec::new();
        list(own_folder, false, &mut paths)?;
        let sibling_count = paths.len();
        folders.iter().try_for_each(|folder| list(folder, true, &mut paths))?;
        let mut catalog = Self { entries: Vec::new(), invalid: Vec::new() };
        for (index, path) in paths.into_iter().enumerate() {
            let found = Files::default().read(&path).and_then(|bytes| definitions(&text_of(&bytes)?));
            let entry = |definition| Entry { path: path.clone(), is_sibling: index < sibling_count, definition };
            match found {
                Ok(definitions) => catalog.entries.extend(definitions.into_iter().map(entry)),
                Err(fault) => catalog.invalid.push((path, fault)),
            }
        }
        Ok(catalog)
    }

    /// Returns the fault of an invalid file that mentions a type, and therefore may be meant to define it.
    pub(super) fn obstacle(&self, name: &str) -> Option<SchemaFault> {
        let mentions = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(short_name(name));
        let (path, fault) = self.invalid.iter().find(|(path, _)| Files::default().read(path).is_ok_and(mentions))?;
        Some(fault.clone().in_reference(&path.display().to_string()))
    }

    /// Returns the file with a type. Prefers siblings, and then files that do not define it within another type.
    pub(super) fn find(&self, name: &str) -> Result<Option<PathBuf>, SchemaFault> {
        let distance = |entry: &Entry| {
            let own = entry.definition.name.as_str();
            // A reference can mean a type without a namespace, and `--message` can leave the namespace out.
            let is_short_form = own == short_name(name) || short_name(own) == name;
            (own == name || is_short_form).then_some((own != name, !entry.is_sibling, entry.definition.is_nested))
        };
        let Some(least) = self.entries.iter().filter_map(distance).min() else { return Ok(None) };
        let nearest: Vec<_> = self.entries.iter().filter(|entry| distance(entry) == Some(least)).collect();
        match nearest.iter().find(|entry| entry.definition != nearest[0].definition) {
            Some(other) => Err(SchemaFault::DefinedTwice {
                name: name.to_owned(),
                first: nearest[0].path.clone(),
                second: other.path.clone(),
            }),
            None => Ok(Some(nearest[0].path.clone())),
        }
    }
}

pub(super) fn short_name(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

/// Adds the `.avsc` files of a folder in the order of their names. Follows no link to a folder, which may be a circle.
fn list(folder: &Path, is_deep: bool, paths: &mut Vec<PathBuf>) -> Result<(), SchemaFault> {
    let mut entries: Vec<_> = fs::read_dir(folder).into_iter().flatten().flatten().collect();
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries.into_iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
        let path = entry.path();
        if is_deep && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            list(&path, true, paths)?;
        } else if path.extension().is_some_and(|it| it.eq_ignore_ascii_case("avsc")) && path.is_file() {
            paths.push(path);
        }
        if paths.len() > CATALOG_FILES_MAX {
            return Err(unreadable(format_args!("its folders have more than {CATALOG_FILES_MAX} .avsc files")));
        }
    }
    Ok(())
}
