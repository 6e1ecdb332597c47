//! The options that the owner gives k3s.

use serde_json::Value;

use super::configuration::ExtraConfig;

/// k3s reads the files in this directory after config.yaml.
pub const DROP_IN_DIR: &str = "/etc/rancher/k3s/config.yaml.d";

/// The options in node.yaml and in [`DROP_IN_DIR`]. One that a later file replaces is still listed.
#[derive(Clone, Debug, Default)]
pub struct Options(Vec<(String, String)>);

impl Options {
    /// `drop_ins` are the texts of the files. An invalid one is skipped: k3s refuses it.
    pub fn new(extra: &ExtraConfig, drop_ins: &[String]) -> Options {
        let files: Vec<ExtraConfig> = drop_ins.iter().filter_map(|text| serde_saphyr::from_str(text).ok()).collect();

        let mut all = Vec::new();
        for (key, value) in extra.iter().chain(files.iter().flatten()) {
            for item in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                let text = match item {
                    Value::String(text) => text.clone(),
                    other => other.to_string(),
                };
                // A key that ends with `+` appends to the earlier values.
                all.push((key.trim_end_matches('+').to_owned(), text));
            }
        }
        Options(all)
    }

    pub fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(known, _)| known == key).map(|(_, value)| value.as_str())
    }
}
