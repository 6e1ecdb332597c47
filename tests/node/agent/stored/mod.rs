//! Opens the files that each release has written, from `tests/data/stored`. Many readers take a damaged file for an
//! empty one, so each test checks the contents.

mod backup;
mod cluster_node;
#[cfg(feature = "ctl")]
mod init;
mod kubernetes;
mod last_good;
mod machine;

use std::fs;
use std::path::{Path, PathBuf};

use clusteros_init::node::paths::Paths;
use node::files::json::JsonFile;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const RELEASES: [&str; 7] = ["0.1.0a", "0.1.0b", "0.1.0c", "0.2.0", "0.3.0", "0.4.0", "0.4.1"];

/// The directory of a release. It is also the root of a node.
#[derive(Debug)]
struct Release(&'static str);

impl Release {
    /// The release `first`, and all later ones.
    fn since(first: &str) -> impl Iterator<Item = Release> {
        let earlier = RELEASES.iter().position(|version| *version == first).expect("a release");
        RELEASES.into_iter().skip(earlier).map(Release)
    }

    fn path(&self, file: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/stored").join(self.0).join(file)
    }

    fn paths(&self) -> Paths {
        Paths::new(self.path(""))
    }

    /// The root of another node, in a subdirectory.
    fn paths_in(&self, directory: &str) -> Paths {
        Paths::new(self.path(directory))
    }

    fn text(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap_or_else(|error| panic!("{}/{file}: {error}", self.0))
    }

    /// A file of `/var/lib/cluster-os`.
    fn state(&self, name: &str) -> String {
        self.text(&format!("var/lib/cluster-os/{name}"))
    }

    fn json(&self, name: &str) -> Value {
        serde_json::from_str(&self.state(name)).expect("JSON")
    }

    /// A copy of the release's directory, for a command that writes.
    fn copy(&self, test: &str) -> crate::Node {
        let node = crate::Node::new(&format!("stored-{}-{test}", self.0));
        let copied = std::process::Command::new("cp").arg("-r").arg(self.path(".")).arg(&node.0).status();
        assert!(copied.expect("cp").success());
        node
    }
}

fn json_at(path: &Path) -> Value {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_str(&text).expect("JSON")
}

/// Reads a file as a node does, and checks that no value is lost.
#[track_caller]
fn read_whole<T: Serialize + DeserializeOwned>(file: &JsonFile<T>, paths: &Paths) -> T {
    let read = file.read(paths).expect("an intact file").expect("a file");
    assert_keeps(&read, &json_at(&file.path(paths)));
    read
}

/// Checks that `read` has every value of `stored`. It may have more fields.
#[track_caller]
fn assert_keeps(read: &impl Serialize, stored: &Value) {
    fn keeps(read: &Value, stored: &Value) -> bool {
        match (read, stored) {
            (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, value)| keeps(&read[name], value)),
            (Value::Array(read), Value::Array(stored)) => {
                read.len() == stored.len() && read.iter().zip(stored).all(|(read, stored)| keeps(read, stored))
            }
            _ => read == stored,
        }
    }

    let read = serde_json::to_value(read).expect("JSON");
    assert!(!stored.is_null(), "stored: {stored}\nread: {read}");
    assert!(keeps(&read, stored), "stored: {stored}\nread: {read}");
}
