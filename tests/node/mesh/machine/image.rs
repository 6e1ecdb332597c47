//! The root file system of an image.
//!
//! An image is a script for `sh -e`, which runs in the machine's `/` before PID 1. If it fails, the boot ends as by a
//! kernel panic. The root has the programs under test, unless the image begins with the line of [`with_programs`].

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};

use super::{outcome, succeeded};

const PROGRAMS_PREFIX: &str = "# programs: ";

/// Lays out the root `$1` with the programs of `$2`, and with the logins of the disk image.
const BUILD: &str = r#"
images/root.sh "$1" "$2" dropbear nft
install -m 755 images/appliance/disk/login-shell "$1/usr/bin/"
cd "$1"
sed -i '/^root:/s|/bin/sh$|/bin/login-shell|' etc/passwd
echo /bin/login-shell >etc/shells
mkdir -m 700 etc/dropbear esp config shared compat
ln -s ../etc/dropbear root/.ssh

# The host's dropbear may be too old for -D. It finds the same keys through /root/.ssh.
cat >compat/dropbear <<'END'
#!/bin/sh
exec /usr/bin/dropbear $(echo "$*" | sed 's| -D /etc/dropbear | |')
END
chmod 755 compat/dropbear
"#;

/// The directory of the programs under test.
pub fn tested_programs() -> PathBuf {
    kit::program("applianced").parent().expect("a directory").to_owned()
}

/// An image with the programs of a directory, such as those of a released version. The unit tables are those of
/// this tree, so a script must be appended if the programs need others.
pub fn with_programs(directory: &Path) -> String {
    format!("{PROGRAMS_PREFIX}{}\n", directory.display())
}

/// A root that all machines with the same programs share, and do not write.
pub(super) struct Root(PathBuf);

impl Root {
    /// Builds the root of `image`, or shares the one that another machine with the same programs has built.
    pub fn of(image: &str) -> Arc<Root> {
        static BUILT: Mutex<BTreeMap<PathBuf, Weak<Root>>> = Mutex::new(BTreeMap::new());
        let named = image.lines().next().and_then(|line| line.strip_prefix(PROGRAMS_PREFIX));
        let programs = named.map_or_else(tested_programs, PathBuf::from);

        let mut built = BUILT.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Some(root) = built.get(&programs).and_then(Weak::upgrade) {
            return root;
        }

        let root = Arc::new(Root(kit::directory("image")));
        let mut build = Command::new("sh");
        build.args(["-ec", BUILD, "sh"]).arg(root.path()).arg(&programs).current_dir(env!("CARGO_MANIFEST_DIR"));
        succeeded("the root of an image", outcome(&mut build));
        built.insert(programs, Arc::downgrade(&root));
        root
    }

    /// Its directory.
    pub fn path(&self) -> PathBuf {
        self.0.join("root")
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}
