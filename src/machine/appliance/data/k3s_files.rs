//! Decides where the files for k3s on the partition `config` are copied to. A copy can be recognised by its directory
//! or by the prefix of its name. So the copy of a file that has left the partition can be removed, while the owner's
//! other files stay.
#![expect(clippy::result_large_err, reason = "the error is a finding, and rare")]

use base::text::printable;
use config::encoding::decode;
use findings::{Finding, Kind, Severity, key_of};

/// The directory of the copies of `registries.yaml` and `certs`. It is in memory, because they have passwords.
pub const REGISTRY_DIRECTORY: &str = "/run/appliance/k3s";
/// The directory of the copies of manifests. k3s also searches the subdirectories of its manifest directory.
pub const MANIFEST_DIRECTORY: &str = "/var/lib/rancher/k3s/server/manifests/config-partition";
/// The directory of image archives. k3s 1.21 does not search its subdirectories.
pub const IMAGE_DIRECTORY: &str = "/var/lib/rancher/k3s/agent/images";
/// The start of the names of the copies in [`IMAGE_DIRECTORY`].
pub const IMAGE_PREFIX: &str = "config-partition-";
pub const REGISTRIES: &str = "registries.yaml";

/// The endings that k3s reads (`shouldSkipFile` in its `pkg/deploy`, and `SupportedExtensions` of wharfie).
const MANIFEST_ENDINGS: [&str; 4] = [".yaml", ".yml", ".json", ".skip"];
const IMAGE_ENDINGS: [&str; 9] =
    [".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst", ".tar.bz2", ".tbz", ".tar.lz4", ".txt"];

/// The path of the copy of a file of the partition; `None` if the file is not for k3s. FAT ignores the case of names.
///
/// # Errors
/// A warning about a file that k3s would ignore.
pub fn destination(path: &str) -> Result<Option<String>, Finding> {
    let lower = path.to_ascii_lowercase();
    let has_ending = |endings: &[&str]| endings.iter().any(|ending| lower.ends_with(ending));

    // `top` is compared in lower case. `rest` keeps the case of `path`.
    let (top, _) = lower.split_once('/').unwrap_or((&lower, ""));
    let (_, rest) = path.split_once('/').unwrap_or_default();
    match (top, rest) {
        // macOS writes `._NAME` beside each file.
        _ if path.split('/').any(|name| name.starts_with('.')) => Ok(None),
        (REGISTRIES, "") => Ok(Some(format!("{REGISTRY_DIRECTORY}/{REGISTRIES}"))),
        (_, "") if top.starts_with("registries") => Err(unused_file(path, "name it registries.yaml")),
        (_, "") => Ok(None),
        ("certs", _) => Ok(Some(format!("{REGISTRY_DIRECTORY}/certs/{rest}"))),
        ("manifests", _) if has_ending(&MANIFEST_ENDINGS) => Ok(Some(format!("{MANIFEST_DIRECTORY}/{rest}"))),
        ("manifests", _) => Err(unused_file(path, "the name of a manifest ends in .yaml, .yml or .json")),
        ("images", _) if rest.contains('/') => Err(unused_file(path, "move it to images")),
        ("images", _) if has_ending(&IMAGE_ENDINGS) => {
            Ok(Some(format!("{IMAGE_DIRECTORY}/{IMAGE_PREFIX}{}", rest.to_ascii_lowercase())))
        }
        ("images", _) => Err(unused_file(path, "the name of an archive ends in .tar, .tar.gz or .tar.zst")),
        _ => Ok(None),
    }
}

fn unused_file(path: &str, remedy: &str) -> Finding {
    let key = key_of(format!("{path} on-the-partition-config-is-not-used"));
    let message = printable(&format!("{path} on the partition config is not used; {remedy}"));
    Finding::from_message(Severity::Warning, Kind::K3sFiles, key, message)
}

/// The problem of a `registries.yaml` that is no YAML. It quotes nothing, since the file has passwords.
pub fn registries_mistake(content: &[u8]) -> Option<Finding> {
    let place = match decode(content).map(|text| serde_saphyr::from_str::<serde::de::IgnoredAny>(&text)) {
        Ok(Ok(_)) => return None,
        Ok(Err(error)) => error.without_snippet().location().map(|at| format!(" near line {}", at.line())),
        Err(_) => None,
    };
    let key = match place {
        Some(_) => "registries.yaml-on-the-partition-config-is-no-valid-YAML-near-line",
        None => "registries.yaml-on-the-partition-config-is-no-valid-YAML",
    };
    let text = format!("{REGISTRIES} on the partition config is no valid YAML{}", place.unwrap_or_default());
    let remedy = "correct it, then run 'initctl reload' and 'initctl restart k3s'";
    Some(Finding::error(Kind::K3sFiles, key, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::{destination, registries_mistake};

    #[test]
    fn each_file_has_its_place_or_a_warning() {
        for (path, end) in [
            ("REGISTRIES.YAML", "/k3s/registries.yaml"),
            ("certs/CA.pem", "/k3s/certs/CA.pem"),
            ("Manifests/web/App.yml", "/manifests/config-partition/web/App.yml"),
            ("IMAGES/APP.TAR", "/images/config-partition-app.tar"),
        ] {
            assert!(destination(path).unwrap().unwrap().ends_with(end), "{path}");
        }

        for path in ["node.yaml", "units.d/a.toml", "manifests/._a.yaml", "._registries.yaml", "images"] {
            assert_eq!(destination(path), Ok(None), "{path}");
        }

        for path in ["registries.yaml.txt", "registries.yml", "manifests/a.yaml.txt", "images/a.zip", "images/a/b.tar"]
        {
            assert!(destination(path).unwrap_err().to_string().starts_with(path), "{path}");
        }
    }

    #[test]
    fn a_yaml_error_names_its_line_and_quotes_no_password() {
        for good in ["", "# none\n", "\u{feff}mirrors:\r\n  \"*\":\r\n"] {
            assert_eq!(registries_mistake(good.as_bytes()), None, "{good}");
        }

        let text = registries_mistake(b"configs:\n  a:\n    password: hunter2: x\n").unwrap().to_string();
        assert!(text.contains("line 3"), "{text}");
        assert!(!text.contains("hunter2"), "{text}");
    }
}
