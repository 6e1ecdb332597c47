//! Tests the completion scripts in bash, zsh and fish.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::ctl::{TempRoot, run};
use kit::golden::golden;

/// A directory with the status document of a node and the three scripts.
fn node(name: &str) -> TempRoot {
    let dir = TempRoot::new(name);
    dir.put(&golden("status-units.json"));
    for shell in ["bash", "zsh", "fish"] {
        let (code, script, err) = run(&["completions", shell]);
        assert_eq!((code, err.as_str()), (0, ""));
        std::fs::write(dir.path(&format!("_initctl.{shell}")), script).expect("written");
    }
    dir
}

/// The output of `script` in this shell; `None` if the shell is not installed. The test `test` is then reported as
/// skipped.
#[track_caller]
fn run_in_shell(test: &str, dir: &TempRoot, shell: &[&str], script: &str) -> Option<String> {
    let programs = Path::new(env!("CARGO_BIN_EXE_initctl")).parent().expect("a directory");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    if !path.split(':').any(|dir| Path::new(dir).join(shell[0]).exists()) {
        kit::skip::skip(test, format!("there is no {}", shell[0]));
        return None;
    }
    let output = Command::new("timeout")
        .arg(kit::EVENTUALLY.as_secs().to_string())
        .args(shell)
        .arg(script)
        .env("PATH", path)
        .env("TERM", "xterm")
        .env("HOME", dir.root())
        .env("NODE", dir.root())
        .stdin(Stdio::null())
        .output()
        .expect("timeout");
    let err = String::from_utf8_lossy_owned(output.stderr);
    assert!(output.status.success(), "{}: {err}", output.status);
    assert_eq!(err, "");
    Some(String::from_utf8_lossy_owned(output.stdout))
}

#[test]
fn bash_completes() {
    let dir = node("bash");
    // Calls the function as bash does: with the current word, the one before it, and the line split at spaces and `=`.
    let script = "\
. $NODE/_initctl.bash
compopt() { :; }
try() { COMP_WORDS=(\"$@\") COMP_CWORD=$(($# - 1)); _initctl_with_units initctl \"${@: -1}\" \"${@: -2:1}\"; echo \"${COMPREPLY[*]}\"; }
try initctl sta
try initctl bo
try initctl status --root $NODE go
try initctl status --root = $NODE w
try initctl restart --root $NODE ''
try initctl status --w
try initctl help uni
try initctl completions ''
try initctl --root $NODE logs go
try initctl logs --root ru
try initctl check _initctl.b
complete -p initctl
";

    let Some(output) = run_in_shell("bash_completes", &dir, &["bash", "--norc", "-c"], script) else { return };

    let expected = [
        "status start",
        "boot-chart",
        "gossip",
        "wg0",
        "identity wg0 gossip node-agent k3s",
        "--watch --wide",
        "units",
        "-h --help bash zsh fish",
        "gossip",
        // Without a reply bash completes the names of files.
        "",
        "",
        "complete -o bashdefault -o default -F _initctl_with_units initctl",
    ];
    assert_eq!(output.lines().collect::<Vec<_>>(), expected);
}

/// A container's root user can write the files that `--root` and `--pid` read. So completion must not execute their
/// contents.
#[test]
fn bash_expands_no_name() {
    let dir = TempRoot::new("expands");
    dir.put(&golden("status-units.json").replace("\"gossip\"", "\"gossip$(touch${IFS}$NODE/pwned)\""));
    assert_eq!(run(&["list", "--root", dir.root()]).1, "identity\nwg0\nnode-agent\nk3s\n");

    let script = "\
. <(initctl completions bash)
initctl() { printf '%s\n' 'go$(touch${IFS}$NODE/pwned)' '$HOME' '~'; }
COMP_WORDS=(initctl status go) COMP_CWORD=2
_initctl_with_units initctl go status
echo \"${COMPREPLY[*]}\"
";
    let Some(output) = run_in_shell("bash_expands_no_name", &dir, &["bash", "--norc", "-c"], script) else { return };

    assert_eq!(output, "go$(touch${IFS}$NODE/pwned)\n");
    assert!(!std::path::Path::new(&dir.path("pwned")).exists());
}

#[test]
fn fish_completes() {
    let dir = node("fish");
    let script = "\
source $NODE/_initctl.fish
function try; complete -C $argv[1] | string replace \\t ': ' | string join '; '; echo; end
complete -C 'initctl sta' | string replace -r '\t.*' '' | string join ' '
try \"initctl status --root $NODE go\"
try \"initctl status --root=$NODE w\"
try 'initctl logs --foll'
try 'initctl completions z'
try 'initctl help boo'
try 'initctl boot-chart --te'
";

    let Some(output) = run_in_shell("fish_completes", &dir, &["fish", "--no-config", "-c"], script) else { return };

    let lines: Vec<&str> = output.lines().filter(|line| !line.is_empty()).collect();
    let expected = [
        "start status",
        "gossip",
        "wg0",
        "--follow: Also show new lines, until interrupted",
        "zsh",
        "boot-chart",
        "--text: Print text instead of SVG",
    ];
    assert_eq!(lines, expected);
}

/// zsh completes only on a terminal. The script creates one, presses the tab key, and reads the list.
#[test]
fn zsh_completes() {
    let dir = node("zsh");
    // `try TEXT EXPECTED` types TEXT and a tab, and waits until the terminal shows EXPECTED.
    let script = "\
zmodload zsh/zpty
zpty z zsh -f -i
feed() { zpty -w -n z \"$1\"; }
see() { zpty -r -m z text \"$1\" || { print -u2 \"no $1 in $text\"; exit 1 }; }
zpty -w z \"PS1=; autoload -U compinit; compinit -u -d $NODE/dump; . $NODE/_initctl.zsh; cd $NODE; bindkey '^I' complete-word; print read''y\"
see '*ready*'
try() { feed \"$1\"$'\\t'\" <end>\"; see \"*$2*<end>*\"; feed $'\\x15'; print \"$1 -> $2\"; }
try 'initctl boo' 'initctl boot-chart'
try 'initctl status --root . go' 'gossip'
try 'initctl status --root=. w' 'wg0'
try 'initctl completions z' 'completions zsh'
try 'initctl logs --foll' '--follow'
zpty -d z
";

    let Some(output) = run_in_shell("zsh_completes", &dir, &["zsh", "-f", "-c"], script) else { return };

    assert_eq!(output.lines().count(), 5, "{output}");
}
