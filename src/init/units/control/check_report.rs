//! The result of `initctl check --json`, which `applianced` reads.

use serde::Deserialize;

use super::json::{Json, objects};

/// What `initctl check` has found in the unit table of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct CheckReport {
    /// The errors in the table and in its env-files. The table is usable if there is none.
    pub mistakes: Vec<String>,
    /// What is valid, but probably not intended.
    pub warnings: Vec<String>,
}

objects! {
    CheckReport { mistakes, warnings, }
}

impl CheckReport {
    /// The report as JSON, with a newline at the end.
    pub fn to_json(&self) -> String {
        let mut text = String::new();
        self.write(&mut text);
        text + "\n"
    }
}
