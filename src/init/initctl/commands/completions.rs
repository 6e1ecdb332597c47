//! The completion scripts of `initctl`: those of clap_complete, extended by the names of units. A script gets these
//! from `initctl list` while the user types, with the `--pid` and `--root` of the typed line.

use clap::CommandFactory;

use crate::arguments::Command;
use cli::help::{self, Shell};

/// The id of the operand that names units.
const UNITS: &str = "units";

/// The completion script for `shell`.
pub(crate) fn script(shell: Shell) -> String {
    let generated = help::completions(Command::command(), shell);
    let program = help::built(Command::command());
    let takes_units = |command: &&clap::Command| command.get_positionals().any(|operand| operand.get_id() == UNITS);
    let commands: Vec<&str> = program.get_subcommands().filter(takes_units).map(clap::Command::get_name).collect();

    match shell {
        Shell::Bash => generated + &BASH.replace("COMMANDS", &commands.join(" ")),
        Shell::Fish => generated + &FISH.replace("COMMANDS", &commands.join(" ")),
        Shell::Zsh => {
            let operand = format!("'*::{UNITS} ");
            generated.lines().map(|line| zsh_line(line, &operand)).collect()
        }
    }
}

/// Adapts a line of the generated script. `operand` is the start of a line that completes units.
fn zsh_line(line: &str, operand: &str) -> String {
    match line {
        // The function must be defined before the script's last lines call `_initctl`.
        "#compdef initctl" => format!("{line}\n{ZSH}"),
        _ if line.starts_with(operand) => "'*:unit:_initctl_units' \\\n".to_owned(),
        // `=-` tells zsh that the value is never the next word, which is a unit.
        _ => line.replace("--wait=[", "--wait=-[") + "\n",
    }
}

/// `COMMANDS` stands for the commands that take units.
const BASH: &str = r#"
_initctl_with_units() {
    local i word command= target=()
    _initctl "$@"
    for ((i = 1; i < COMP_CWORD; i++)); do
        word=${COMP_WORDS[i]}
        case $word in
            --pid | --root | -n | --lines | --tail | --since | -s | --signal)
                # Bash splits a word at `=`.
                [[ ${COMP_WORDS[++i]} == = ]] && ((i++))
                ((i >= COMP_CWORD)) && return
                [[ $word == --pid || $word == --root ]] && target+=("$word=${COMP_WORDS[i]}")
                ;;
            -*) ;;
            *) command=${command:-$word} ;;
        esac
    done
    [[ $2 != -* && " COMMANDS " == *" $command "* ]] || return 0
    compopt +o bashdefault +o default 2>/dev/null
    COMPREPLY=()
    # The names may come from a container, and compgen would expand them.
    while read -r word; do
        [[ $word == "$2"* ]] && COMPREPLY+=("$word")
    done < <(initctl list "${target[@]}" 2>/dev/null)
    return 0
}
complete -F _initctl_with_units -o bashdefault -o default initctl
"#;

const ZSH: &str = r#"
_initctl_units() {
    local -a units target
    local index
    for ((index = 1; index < CURRENT; index++)); do
        case $words[index] in
            --pid=* | --root=*) target+=($words[index]) ;;
            --pid | --root) target+=($words[index] $words[index+1]) ;;
        esac
    done
    units=(${(f)"$(initctl list $target 2>/dev/null)"})
    compadd -a units
}
"#;

/// `COMMANDS` stands for the commands that take units.
const FISH: &str = "
function __initctl_units
    set -l target
    set -l words (commandline -opc)
    for index in (seq (count $words))
        switch $words[$index]
            case '--pid=*' '--root=*'
                set -a target $words[$index]
            case --pid --root
                set -a target $words[$index] $words[(math $index + 1)]
        end
    end
    initctl list $target 2>/dev/null
end
complete -c initctl -n '__fish_initctl_using_subcommand COMMANDS' -f -a '(__initctl_units)'
";
