//! Reads the unit table, at boot and at a reload.

pub(crate) mod builtin_units;
pub(crate) mod conditions;
pub(crate) mod table_files;
pub(crate) mod table_loader;
pub(crate) mod table_reader;
