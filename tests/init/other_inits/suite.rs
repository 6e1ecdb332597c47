//! Runs the cases of other inits' test suites, rewritten as shell scripts. Each case runs against the original and
//! against clusteros-init, which runs under the name of the original.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::peer::installed;

/// A `bash` script that runs the init `$init`, and prints the result. The shell is PID 1 of a new namespace.
pub struct Case {
    /// What the script tests.
    pub name: &'static str,
    /// The script, without [`PRELUDE`].
    pub script: &'static str,
    /// The output of the original, which clusteros-init must give, too.
    pub expected: &'static str,
}

/// The cases from one test suite.
pub struct Suite {
    /// The name of the init, and of its program.
    pub name: &'static str,
    /// The cases and their expected output.
    pub cases: &'static [Case],
}

/// Functions for all scripts:
///
/// - `await CONDITION` waits until the shell condition holds.
/// - `bash ears FILE` appends `ready`, and then the number of each signal that it receives, to FILE.
/// - `hears FILE LINE` waits until FILE has that line.
/// - `state PID` prints the state of a process, and `sleeps PID` first waits until that state is `S`.
/// - `child PID` prints the first child of a process, and `count NAME` the number of processes with that name.
const PRELUDE: &str = r#"
set -m; ulimit -c 0; exec 2> err; mkfifo clock; exec 9<> clock
tick() { read -rt 0.01 -u 9; }
await() { for ((i = 0; i < 3000; i++)); do if eval "$1"; then return; fi; tick; done; echo "not within 30 s: $1"; exit; }
state() { sed -n 's/^State:\t\(.\).*/\1/p' "/proc/$1/status"; }
sleeps() { await "[ \$(state $1) = S ]"; echo S; }
child() { local first; read -r first _ < "/proc/$1/task/$1/children"; echo "$first"; }
count() { cat /proc/[0-9]*/comm | grep -cx "$1"; }
cat > ears <<'END'
for s in {1..31} {34..64}; do case $s in 9 | 17 | 19) ;; *) trap "echo $s >> $1" $s ;; esac; done
mkfifo "$1.clock"; exec 8<> "$1.clock"; echo $$ > "$1.pid"; echo ready >> "$1"
while :; do read -rt 0.02 -u 8; done
END
hears() { await "grep -qx $2 $1"; }
"#;

/// The timeout of a script, in seconds.
const TIMEOUT_SECONDS: &str = "180";

impl Case {
    /// Runs the script with `program` as `$init`, and returns its output.
    fn run(&self, program: &Path) -> String {
        let dir = kit::directory("suite");
        let script = format!("{PRELUDE}{}", self.script);
        let output = Command::new("timeout")
            .args([
                TIMEOUT_SECONDS,
                "unshare",
                "--pid",
                "--fork",
                "--kill-child",
                "--mount-proc",
                "bash",
                "-c",
                &script,
            ])
            .env("init", program)
            .current_dir(&dir)
            .stdin(Stdio::null())
            .output()
            .expect("timeout");
        drop(std::fs::remove_dir_all(dir));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }
}

impl Suite {
    /// Runs all cases against clusteros-init, and against the original if it is installed. Returns a summary and the
    /// differences.
    pub fn run(&self) -> (String, Vec<String>) {
        let dir = kit::directory("names");
        let ours = dir.join(self.name);
        kit::copy_program(kit::init(), &ours);
        let original = installed(self.name);

        let mut same = 0;
        let mut wrong = Vec::new();
        for case in self.cases {
            let actual = case.run(&ours);
            let theirs = match &original {
                Some(path) => case.run(path),
                None => case.expected.to_owned(),
            };
            if actual == theirs {
                same += 1;
            }
            if actual != case.expected || theirs != actual {
                let Case { name, expected: wanted, .. } = case;
                wrong.push(format!("{}: {name}: wanted {wanted:?}, ours {actual:?}, theirs {theirs:?}", self.name));
            }
        }
        drop(std::fs::remove_dir_all(dir));

        let asked = if original.is_some() { "" } else { " (by what is written here: it is not installed)" };
        let count = self.cases.len();
        (format!("{}: {same} of {count} questions of its suite are answered as it does{asked}", self.name), wrong)
    }
}
