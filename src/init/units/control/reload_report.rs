//! The result of a reload of the unit table, or of its dry run: its members in the status document.

use serde::Deserialize;

use super::json::objects;
use crate::unit::{Difference, ReloadEffect};

/// The state and the result of the last reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
pub struct Reload {
    /// The number of the running table: 1 after the start of PID 1, increased by each successful reload.
    #[serde(default)]
    pub generation: u64,
    /// The number of finished reloads, failed ones included.
    #[serde(default)]
    pub ended: u64,
    /// True while the files are being read.
    #[serde(default)]
    pub reading: bool,
    /// The file given for the table; `None` for the default files.
    pub file: Option<String>,
    /// The number of errors that the last reload found in the files.
    #[serde(default)]
    pub mistakes: u64,
    /// Why the last reload changed nothing, one error a line; `None` if it succeeded.
    pub error: Option<String>,
    /// The changes of the last successful reload, in the order of the table.
    #[serde(default)]
    pub changes: Vec<Change>,
}

/// The effect of a reload on one unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
pub struct Change {
    pub unit: String,
    /// What the reload does with the unit.
    pub fate: ReloadEffect,
    /// The keys of the unit that changed.
    #[serde(default)]
    pub keys: Vec<String>,
}

impl Change {
    /// Copies a difference between two tables.
    pub fn new(found: &Difference) -> Change {
        let keys = found.keys.iter().map(|key| (*key).to_owned()).collect();
        Change { unit: found.unit.clone(), fate: found.fate, keys }
    }
}

objects! {
    Reload { generation, ended, reading, file, mistakes, error, changes, }
    Change { unit, fate, keys, }
}
