//! The trees of s6-overlay 3: `s6-rc.d`, `cont-init.d`, `services.d` and `cont-finish.d`.
//!
//! `source` reads what `s6-rc-compile` reads, and [`scan`] what `s6-svscan` finds. Each [`Service`] becomes a unit of
//! the [`Record`]'s table. [`Boot`] orders the starts as `s6-rc` does, and [`supervision`] has the state that s6's tools
//! read and change in a service's directory.

mod boot;
mod files;
pub mod paths;
mod record;
pub mod scan;
mod script;
mod service;
mod settings;
mod source;
pub mod supervision;
#[cfg(test)]
mod tests;
mod tree;

pub use boot::Boot;
pub use files::{Files, ServiceDirectory};
pub use record::{BOOT, COMMAND, CommandRole, NAME_VARIABLE, Record, SERVICE_VARIABLE, SUPERVISOR};
pub use script::{interpreter, script_mistake};
pub use service::{Kind, Script, Service, Stage};
pub use settings::Settings;
pub use source::{Database, Definition};
pub use tree::{Tree, is_tree, translate};
