//! Reads what the owner has set for k3s and its kubelet outside of node.yaml.

use std::fs;
use std::path::{Path, PathBuf};

use k3s_policy::configuration::ExtraConfig;
use k3s_policy::memory::{self, K3S_DEFAULTS, KUBELET_DIR};
use k3s_policy::options::{DROP_IN_DIR, Options};
use node::{Paths, files};

/// `extra` is the section of node.yaml for this node's role.
pub(crate) fn read(paths: &Paths, extra: &ExtraConfig) -> Options {
    let entries = files::entries(paths.resolve(Path::new(DROP_IN_DIR))).map(|entry| entry.path());
    let drop_ins = entries.filter(|path| has_extension(path, "yaml") || has_extension(path, "yml"));
    Options::new(extra, &texts(drop_ins))
}

/// The texts of the owner's files that configure kubelet.
pub(crate) fn kubelet_configurations(paths: &Paths, options: &Options) -> Vec<String> {
    let mut found = Vec::new();
    for place in memory::named_configurations(options).into_iter().chain([KUBELET_DIR]) {
        let place = paths.resolve(Path::new(place));
        if place.is_dir() {
            let drop_ins = files::below(&place).into_iter();
            found.extend(drop_ins.filter(|path| has_extension(path, "conf") && !path.ends_with(K3S_DEFAULTS)));
        } else {
            found.push(place);
        }
    }
    texts(found.into_iter())
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own.eq_ignore_ascii_case(extension))
}

/// Skips a file that cannot be read, which k3s cannot read either.
fn texts(files: impl Iterator<Item = PathBuf>) -> Vec<String> {
    files.filter_map(|path| fs::read(path).ok()).map(String::from_utf8_lossy_owned).collect()
}
