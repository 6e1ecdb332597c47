//! The problems of a machine, for `node-agent status`, its check and the console. A container has none.

use super::image::RunningImage;
use super::{appliance_status, disk_facts};
use crate::{Failure, Paths, clock};
use appliance::status::Severity;

/// What the status document and the data partition say now. Each text has a cause and a remedy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problems {
    /// Why the machine cannot store its data.
    disk: Option<String>,
    /// The other problems that make the node unhealthy.
    errors: Vec<String>,
    /// The problems that are only shown.
    pub warnings: Vec<String>,
}

impl Problems {
    /// Reads the present problems.
    pub fn read(paths: &Paths) -> Problems {
        let status = appliance_status::read(paths).unwrap_or_default();
        let mut problems = Problems { disk: disk_facts::trouble(paths), ..Problems::default() };
        if let Some(disks) = status.disks.filter(|disks| disks.boot != disks.node) {
            let first = if paths.resolve(&disks.boot).exists() { "take the stick out, and " } else { "" };
            problems.warnings.push(format!("this node is on {} now: {first}reboot", disks.node.display()));
        }
        // The line about the disk already has the reason for running from memory.
        for problem in status.problems.into_iter().filter(|problem| status.in_memory.as_ref() != Some(&problem.text)) {
            match problem.severity {
                Severity::Error => problems.errors.push(problem.text),
                Severity::Warning => problems.warnings.push(problem.text),
            }
        }
        let image = paths.appliance_json().exists().then(|| RunningImage::read(paths)).flatten();
        problems.warnings.extend(image.and_then(|image| image.version.age_warning(clock::now())));
        problems
    }

    /// All problems that make the node unhealthy.
    pub fn all_errors(&self) -> Vec<String> {
        self.disk.iter().chain(&self.errors).cloned().collect()
    }

    /// Fails with all errors in one line, if there are any.
    pub fn check(&self) -> Result<(), Failure> {
        let what = match (&self.disk, self.errors.is_empty()) {
            (Some(_), _) => "unable to use the disk",
            (None, false) => "this machine is not healthy",
            (None, true) => return Ok(()),
        };
        Err(Failure { code: 1, text: format!("{what}: {}", self.all_errors().join("; also: ")) })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::Problems;
    use crate::Paths;
    use crate::machine::appliance_status;
    use appliance::status::Disks;

    fn machine(name: &str) -> Paths {
        let root = std::env::temp_dir().join(format!("clusteros-init-problems-{}-{name}", std::process::id()));
        fs::create_dir_all(root.join("dev")).unwrap();
        Paths::new(root)
    }

    #[test]
    fn the_stick_is_named_only_while_it_is_there() {
        let paths = machine("stick");
        let warnings = |node: &str| {
            let disks = Disks { boot: "/dev/sdb".into(), node: node.into(), ..Disks::default() };
            appliance_status::update(&paths, |status| status.disks = Some(disks)).unwrap();
            Problems::read(&paths).warnings
        };
        assert_eq!(warnings("/dev/sda"), ["this node is on /dev/sda now: reboot"]);
        fs::write(paths.resolve("/dev/sdb".as_ref()), "").unwrap();
        assert_eq!(warnings("/dev/sda"), ["this node is on /dev/sda now: take the stick out, and reboot"]);
        assert!(warnings("/dev/sdb").is_empty());
        fs::remove_dir_all(paths.resolve("/".as_ref())).unwrap();
    }
}
