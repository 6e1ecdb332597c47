//! Checks which options and operands of a `node-agent` command can be combined.

use super::commands::PROGRAM;
use crate::cli::Args;
use crate::config;

/// Rejects combinations that the command does not support. An option that would be ignored is an error: the user would
/// expect it to have an effect.
pub(super) fn fits(name: &str, args: &Args) -> Result<(), String> {
    let flags = PROGRAM.find(name).map_or(&[][..], |command| command.options);
    let options: Vec<&str> = flags.iter().map(|flag| flag.names[0]).filter(|option| args.has(option)).collect();
    match (name, options.as_slice()) {
        ("keys", _) => keys_fit(args),
        ("config", [] | [_]) => super::config_check::Request::parse(args).map(drop),
        ("join", _) => args
            .operand_strings()
            .iter()
            .try_for_each(|target| config::value::target(target).map(drop).map_err(|invalid| invalid.to_string())),
        ("upgrade", ["--confirm"]) if !args.operands.is_empty() => Err("--confirm takes no file".to_owned()),
        ("upgrade", ["--without"]) => Err("--without is for --all".to_owned()),
        ("upgrade", [] | ["--all"] | ["--all", "--without"]) if args.operands.is_empty() => {
            Err("upgrade needs a file or a URL".to_owned())
        }
        ("upgrade", ["--all", "--without"]) => Ok(()),
        ("mesh", []) => Err("mesh needs --svg or --json".to_owned()),
        ("install", ["--erase"]) if args.operands.is_empty() => Err("--erase needs a disk".to_owned()),
        ("install", _) if args.operands.len() > 1 => Err("one argument too many after install".to_owned()),
        ("k3s", ["--json"]) => Err("--json is for --check".to_owned()),
        ("k3s", ["--check", "--json"]) | (_, [] | [_]) => Ok(()),
        (_, [first, second, ..]) => Err(format!("{first} and {second} do not go together")),
    }
}

/// Checks the operands and options of `node-agent keys`.
fn keys_fit(args: &Args) -> Result<(), String> {
    let (word, keys) = (args.first_operand(), args.operands.len() - 1);
    let takes_key = !["list", "rotate"].contains(&word.as_str());
    match (args.has("--file"), args.has("--serf-agent")) {
        (true, _) if !takes_key => Err(format!("keys {word} has no option --file")),
        (_, true) if ["list", "remove"].contains(&word.as_str()) => {
            Err(format!("keys {word} has no option --serf-agent"))
        }
        (false, _) if takes_key && keys == 0 => {
            Err(format!("keys {word} needs a key, '-' to read it from standard input, or --file FILE"))
        }
        // The message does not quote the extra argument: it may be a key.
        (file, _) if keys > usize::from(takes_key && !file) => Err("one argument too many after keys".to_owned()),
        _ => Ok(()),
    }
}
