//! What PID 1 does before its event loop runs.

pub(crate) mod assembly;
pub(crate) mod boot;
pub(crate) mod nested_instance;
pub(crate) mod preparation;
pub(crate) mod table_choice;
