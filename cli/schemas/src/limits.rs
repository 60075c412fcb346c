//! The limits of schemas and values.

/// The size of one schema's text.
pub(super) const SCHEMA_BYTES_MAX: usize = 1024 * 1024;

/// The size of a schema with all that it refers to.
pub(super) const ALL_SCHEMA_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The number of schemas that a schema refers to, directly or not.
pub(super) const REFERENCES_MAX: usize = 100;

/// The nesting of the types in a schema, and of imports.
pub(super) const SCHEMA_DEPTH_MAX: usize = 64;

/// The length of a type's full name. The libraries copy it for each field.
pub(super) const NAME_BYTES_MAX: usize = 512;

/// The size of a value as JSON.
pub(super) const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The nesting of the objects and arrays in a value.
pub(super) const VALUE_DEPTH_MAX: usize = 100;

/// The size of a block in an Avro container file, before and after decompression. It also limits its number of values.
pub(super) const BLOCK_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The number of `.avsc` files that are searched for a type.
pub(super) const CATALOG_FILES_MAX: usize = 10_000;

/// The number of a subject's versions that are searched for a field.
pub(super) const VERSIONS_MAX: usize = 100;
