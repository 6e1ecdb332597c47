//! Tests the completion scripts of `node-agent` in real shells.

use std::path::Path;
use std::process::{Command, Stdio};

/// The output of `node-agent completions SHELL`.
#[track_caller]
fn script(shell: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_node-agent")).args(["completions", shell]).output().expect("run");
    assert!(output.status.success());
    String::from_utf8(output.stdout).expect("text")
}

/// Runs `text` in a shell and returns its output. Skips the test `test` if the shell is not installed.
#[track_caller]
fn answer(test: &str, shell: &[&str], text: &str) -> Option<String> {
    let path = std::env::var("PATH").unwrap_or_default();
    if !path.split(':').any(|directory| Path::new(directory).join(shell[0]).exists()) {
        kit::skip::skip(test, format!("there is no {}", shell[0]));
        return None;
    }
    let output = Command::new(shell[0]).args(&shell[1..]).arg(text).stdin(Stdio::null()).output().expect("a shell");
    let err = String::from_utf8_lossy_owned(output.stderr);
    assert!(output.status.success(), "{}: {err}", output.status);
    assert!(err.is_empty(), "{}: {err}", output.status);
    Some(String::from_utf8_lossy_owned(output.stdout))
}

#[test]
fn bash_completes() {
    let text = "
try() {
    COMP_WORDS=(node-agent \"$@\") COMP_CWORD=$#
    _node__agent node-agent \"${@: -1}\" \"${COMP_WORDS[COMP_CWORD - 1]}\"
    echo \"${COMPREPLY[*]}\"
}
try sta
try --ro
try keys ro
try keys install --f
try keys install -
try peers ''
try --root /nowhere peers --j
try completions z
try help ke
";

    let Some(result) = answer("shells::bash_completes", &["bash", "-c"], &(script("bash") + text)) else { return };
    let expected = "\
start status
--root
rotate
--file --force
-h --root --json --file --serf-agent --force --help
-h --root --json --help
--json
zsh
keys
";
    assert_eq!(result, expected);
}

#[test]
fn zsh_completes() {
    // Replaces zsh's completion functions, which work only at a prompt, and prints their arguments.
    let text = "
_describe() { print -r -- ${(P)4}; }
_arguments() { if [[ -z $state ]]; then state=node-agent line=(keys); else print -r -- $@; fi; }
_node-agent_commands
_node-agent
";

    let result =
        answer("shells::zsh_completes", &["zsh", "-f", "-c"], &format!("compdef() {{ :; }}\n{}{text}", script("zsh")));
    let Some(result) = result else { return };
    let (commands, options) = result.split_once('\n').expect("two lines");

    assert!(commands.starts_with("init:Create "), "{commands}");
    assert!(commands.contains(" keys:Manage the keys "), "{commands}");
    assert!(options.contains("--file=[Read the KEY from FILE]:FILE:_files "), "{options}");
    assert!(options.contains(":(list install use remove rotate)"), "{options}");
}

#[test]
fn fish_completes() {
    let text = "
complete -C 'node-agent sta'
complete -C 'node-agent keys ro'
complete -C 'node-agent keys list --js'
complete -C 'node-agent completions z'
complete -C 'node-agent --root /r keys ro'
";

    let result = answer("shells::fish_completes", &["fish", "--no-config", "-c"], &(script("fish") + text));
    let Some(result) = result else { return };

    let candidates: Vec<&str> = result.lines().filter_map(|line| line.split('\t').next()).collect();
    assert_eq!(candidates, ["start", "status", "rotate", "--json", "zsh", "rotate"]);
}
