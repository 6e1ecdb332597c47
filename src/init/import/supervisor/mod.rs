//! The configuration and the process states of Supervisor 4.2. `tests/init/supervisor/compare.py` compares the
//! translation with the real supervisord.

pub(crate) mod configuration;
pub mod control;
mod defaults;
pub mod events;
mod ini;
mod listener;
mod locale;
mod output;
mod program;
mod restarts;
mod settings;
mod shared;
mod sockets;
mod syntax;
pub mod xml_rpc;

pub use configuration::client;
pub use defaults::packaged_file;
pub use syntax::split_command;
