//! What PID 1 does before its event loop runs.

pub(crate) mod assembly;
pub(crate) mod boot;
pub(crate) mod detect_container;
pub(crate) mod nested_instance;
pub(crate) mod options;
pub(crate) mod preparation;
pub(crate) mod table_choice;
