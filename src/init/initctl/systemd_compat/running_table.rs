//! Finds the files that define a unit: those of the running table, under their names on the node.

use std::path::{Path, PathBuf};

use crate::display::excerpt::excerpt;
use crate::display::systemd::property::Origin;
use crate::exit_code::Error;
use crate::readers::table_files::{paths, running_texts};
use crate::readers::untrusted_files::read_text;
use crate::target::Target;
use units::control::Status;
use units::unit::{Table, parse_table};

/// The running table: its files, and its units if they can be parsed.
pub(super) struct RunningTable {
    files: Vec<TableFile>,
    table: Option<Table>,
}

struct TableFile {
    /// Its path on the node.
    name: String,
    /// Its text when PID 1 read it.
    text: String,
    /// The file has changed since.
    changed: bool,
}

/// The part of a file that defines a unit.
pub(super) struct Fragment {
    pub file: String,
    pub text: String,
    /// The file has changed since PID 1 read it.
    pub changed: bool,
}

impl RunningTable {
    /// Reads the running table of the node with this `status`.
    pub fn read(target: &Target, status: &Status) -> Result<RunningTable, Error> {
        let texts = running_texts(target, status)?;
        let root = target.root();
        let on_disk: Vec<(PathBuf, Option<String>)> = paths(&root, status)
            .unwrap_or_default()
            .into_iter()
            .map(|path| (path.clone(), read_text(&path, 0).ok()))
            .collect();
        let table = parse_table(&texts).ok();

        // PID 1 stores copies of the files. The original of a copy is the file with the same text. If there is none,
        // the file was changed: then the order decides, unless files were added or removed.
        let has_same_count = on_disk.len() == texts.len();
        let files = texts.into_iter().enumerate().map(|(index, (copy, text))| {
            let same = on_disk.iter().find(|(_, current)| current.as_deref() == Some(text.as_str()));
            let path = match (same, on_disk.get(index)) {
                (Some((path, _)), _) => path.clone(),
                (None, Some((path, Some(_)))) if has_same_count => path.clone(),
                _ => PathBuf::from(copy),
            };
            TableFile { name: on_node(&root, &path), text, changed: same.is_none() }
        });

        Ok(RunningTable { files: files.collect(), table })
    }

    /// The parts of the files that define the unit `name`, in order.
    pub fn fragments(&self, name: &str) -> Vec<Fragment> {
        let fragment = |file: &TableFile| {
            let text = excerpt(&file.text, name)?;
            Some(Fragment { file: file.name.clone(), text, changed: file.changed })
        };
        self.files.iter().filter_map(fragment).collect()
    }

    /// Whether the unit `name` has a `reload-signal`.
    pub fn reloads(&self, name: &str) -> bool {
        let mut units = self.table.iter().flat_map(|table| &table.units);
        units.any(|unit| unit.name == name && unit.reload_signal.is_some())
    }

    /// The origin of the unit `name`: its files, or PID 1 itself.
    pub fn origin(&self, name: &str) -> Origin {
        let unit = self.table.as_ref().and_then(|table| table.units.iter().find(|unit| unit.name == name));
        match unit {
            Some(unit) => Origin::of(unit, self.fragments(name).into_iter().map(|fragment| fragment.file).collect()),
            None => Origin::builtin(name),
        }
    }
}

/// Converts `path` to the path on the node whose root is `root`.
fn on_node(root: &Path, path: &Path) -> String {
    match path.strip_prefix(root) {
        Ok(rest) => Path::new("/").join(rest).display().to_string(),
        Err(_) => path.display().to_string(),
    }
}
