//! The configuration and the process states of Supervisor 4.2. `tests/supervisor/compare.py` compares the translation
//! with the real supervisord.

pub(crate) mod configuration;
pub mod control;
mod ini;
mod listener;
mod output;
mod program;
mod restarts;
mod settings;
mod syntax;

pub use syntax::split_command;
