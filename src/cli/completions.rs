//! Generates the completion scripts for shells from the table of commands. The scripts run `initctl list` while the
//! user types, to get the names of the units.

use super::{Command, Flag, Operands, Program, Value, ValueKind};

/// The shells that have a completion script.
pub const SHELLS: &[&str] = &["bash", "zsh", "fish"];

impl Program {
    /// The completion script for `shell`, which is one of [`SHELLS`].
    pub fn completions(&self, shell: &str) -> String {
        let script = match shell {
            "bash" => self.bash(),
            "zsh" => self.zsh(),
            _ => self.fish(),
        };
        script.replace("PROGRAM", self.name).replace("FUNCTION", &self.name.replace('-', "_"))
    }

    /// Joins the names of the options that require a value of one of these `kinds`, with `separator`. An option has the
    /// same kind in every command.
    fn options_with_value(&self, kinds: &[ValueKind], separator: &str) -> String {
        let has_kind = |flag: &&Flag| matches!(flag.value, Value::Required(_, kind) if kinds.contains(&kind));
        let flags = self.options(None).into_iter().filter(has_kind);
        let mut names: Vec<&str> = flags.flat_map(|flag| flag.names).copied().collect();
        names.sort_unstable();
        names.dedup();
        names.join(separator)
    }

    /// Whether any command has units as operands.
    fn takes_units(&self) -> bool {
        self.commands.iter().any(|command| matches!(command.operands, Operands::Units { .. }))
    }

    fn bash(&self) -> String {
        let format_names =
            |flags: &[Flag]| flags.iter().flat_map(|flag| flag.names).map(|name| format!("{name} ")).collect();
        let global: String = format_names(self.options);
        let mut text = BASH.replace("VALUED", &self.options_with_value(&KINDS, " | "));
        for (kind, what) in KINDS.into_iter().zip(["text", "process", "folder", "file"]) {
            let options = self.options_with_value(&[kind], " | ");
            if !options.is_empty() {
                text.push_str(&format!("        {options}) what={what} ;;\n"));
            }
        }
        let names: Vec<&str> = self.names().collect();
        text.push_str(&format!(
            "        *)\n            case $command in\n                '') words='{}' options='{global}--help --version' ;;\n",
            names.join(" ")
        ));
        for command in self.commands {
            let operands = match command.operands {
                Operands::None => String::new(),
                Operands::Texts { .. } => "what=text ".to_owned(),
                Operands::Units { .. } => "what=unit ".to_owned(),
                Operands::Files | Operands::File => "what=file ".to_owned(),
                Operands::HelpTopic(_) | Operands::Word { .. } => {
                    format!("words='{}' ", self.allowed_words(command).join(" "))
                }
            };
            let (names, options) = (command.names.join(" | "), format_names(command.options));
            text.push_str(&format!("                {names}) {operands}options='{options}{global}--help' ;;\n"));
        }
        text.push_str(BASH_REPLY);
        if self.takes_units() {
            text.push_str(BASH_UNITS);
        }
        text + "    esac\n}\ncomplete -F _FUNCTION PROGRAM\n"
    }

    fn zsh(&self) -> String {
        let options = |flags: &[Flag]| flags.iter().map(zsh_option).collect::<String>();
        let global = options(self.options);
        let mut text =
            "#compdef PROGRAM\n# Completion of PROGRAM for zsh; `PROGRAM completions zsh` made it.\n".to_owned();
        if self.takes_units() {
            text.push_str(ZSH_UNITS);
        }
        text.push_str("_FUNCTION() {\n    local state line\n    local -a commands=(\n");
        for (name, command) in self.named_commands() {
            text.push_str(&format!("        {}\n", quote_sh(&format!("{name}:{}", command.brief))));
        }
        text.push_str(&ZSH.replace("GENERAL", &global));
        for command in self.commands {
            let operands = match command.operands {
                Operands::None | Operands::Texts { .. } => String::new(),
                Operands::Units { .. } => " '*:unit:_FUNCTION_units'".to_owned(),
                Operands::Files | Operands::File => " '*:file:_files'".to_owned(),
                Operands::HelpTopic(_) | Operands::Word { .. } => {
                    format!(" '1:word:({})'", self.allowed_words(command).join(" "))
                }
            };
            let (names, own) = (command.names.join(" | "), options(command.options));
            text.push_str(&format!(
                "                {names}) _arguments -s -S{own}{global} '--help[what the command does]'{operands} ;;\n"
            ));
        }
        text + ZSH_END
    }

    fn fish(&self) -> String {
        let mut text = FISH.replace("VALUED", &self.options_with_value(&KINDS, " "));
        if self.takes_units() {
            text.push_str(FISH_UNITS);
        }
        self.options.iter().for_each(|flag| text.push_str(&fish_option("", flag)));
        for (name, command) in self.named_commands() {
            let brief = quote_fish(command.brief);
            text.push_str(&format!("complete -c PROGRAM -n __FUNCTION_command -a {name} -d {brief}\n"));
        }
        for command in self.commands {
            let when = format!(" -n '__FUNCTION_command {}'", command.names.join(" "));
            command.options.iter().for_each(|flag| text.push_str(&fish_option(&when, flag)));
            let operands = match command.operands {
                Operands::None | Operands::Texts { .. } => continue,
                Operands::Units { .. } => "-a '(__FUNCTION_units)'".to_owned(),
                Operands::Files | Operands::File => "-F".to_owned(),
                Operands::HelpTopic(_) | Operands::Word { .. } => {
                    format!("-a '{}'", self.allowed_words(command).join(" "))
                }
            };
            text.push_str(&format!("complete -c PROGRAM{when} {operands}\n"));
        }
        text
    }

    /// Returns every command name, paired with its command.
    fn named_commands(&self) -> impl Iterator<Item = (&'static str, &'static Command)> {
        self.commands.iter().flat_map(|command| command.names.iter().map(move |name| (*name, command)))
    }
}

/// The arguments of zsh's `_arguments` for this option, one for each of its names.
fn zsh_option(flag: &Flag) -> String {
    let escaped = |letter: char| if "[]:\\".contains(letter) { format!("\\{letter}") } else { letter.to_string() };
    let what: String = flag.text.chars().map(escaped).collect();
    let value = match flag.value {
        Value::None => String::new(),
        Value::Optional(label) | Value::OptionalNextWord(label, _) => format!("::{label}:"),
        Value::Required(label, ValueKind::Directory) => format!(":{label}:_files -/"),
        Value::Required(label, ValueKind::File) => format!(":{label}:_files"),
        Value::Required(label, ValueKind::Pid) => format!(":{label}:_pids"),
        Value::Required(label, ValueKind::Text) => format!(":{label}:"),
    };
    let one = |name: &&str| {
        let sign = match flag.value {
            Value::None => "",
            Value::Optional(_) | Value::OptionalNextWord(..) => "=-",
            Value::Required(..) if name.starts_with("--") => "=",
            Value::Required(..) => "+",
        };
        format!(" {}", quote_sh(&format!("({}){name}{sign}[{what}]{value}", flag.names.join(" "))))
    };
    flag.names.iter().map(one).collect()
}

/// The `complete` line of fish for this option. `when` is the condition for it.
fn fish_option(when: &str, flag: &Flag) -> String {
    let format_names = |name: &&str| match name.strip_prefix("--") {
        Some(long) => format!(" -l {long}"),
        None => format!(" -s {}", name.trim_start_matches('-')),
    };
    let names: String = flag.names.iter().map(format_names).collect();
    let value = match flag.value {
        Value::None | Value::Optional(_) | Value::OptionalNextWord(..) => "",
        Value::Required(_, ValueKind::Directory) => " -x -a '(__fish_complete_directories)'",
        Value::Required(_, ValueKind::File) => " -r -F",
        Value::Required(_, ValueKind::Pid) => " -x -a '(__fish_complete_pids)'",
        Value::Required(_, ValueKind::Text) => " -x",
    };
    format!("complete -c PROGRAM{when}{names}{value} -d {}\n", quote_fish(flag.text))
}

/// Quotes `text` as one word for bash and zsh.
fn quote_sh(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

/// Quotes `text` as one word for fish.
fn quote_fish(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

const KINDS: [ValueKind; 4] = [ValueKind::Text, ValueKind::Pid, ValueKind::Directory, ValueKind::File];

/// The start of the script, which finds the command in the typed words. Placeholders of all scripts: `PROGRAM` is the
/// program's name, `FUNCTION` that name with `_` for `-`, and `VALUED` the options that require a value.
const BASH: &str = "\
# Completion of PROGRAM for bash; `PROGRAM completions bash` made it.
_FUNCTION() {
    local word=$2 before=$3 command= what= words= options= i
    # Bash parts a word at `=`.
    if [[ $word == = ]]; then
        word=
    elif [[ $before == = ]]; then
        before=${COMP_WORDS[COMP_CWORD - 2]}
    fi
    for ((i = 1; i < COMP_CWORD; i++)); do
        case ${COMP_WORDS[i]} in
            VALUED)
                ((i++))
                [[ ${COMP_WORDS[i]} == = ]] && ((i++))
                ;;
            -*) ;;
            *)
                command=${COMP_WORDS[i]}
                break
                ;;
        esac
    done
    case $before in
";

const BASH_REPLY: &str = r#"            esac
            if [[ $word == -* || -z $what$words ]]; then
                what= words=$options
            fi
            ;;
    esac
    COMPREPLY=()
    case $what in
        '') mapfile -t COMPREPLY < <(compgen -W "$words" -- "$word") ;;
        process)
            compopt -o nosort 2>/dev/null
            mapfile -t COMPREPLY < <(compgen -W "$(cd /proc && echo [0-9]*)" -- "$word")
            ;;
        folder)
            compopt -o filenames 2>/dev/null
            mapfile -t COMPREPLY < <(compgen -d -- "$word")
            ;;
        file)
            compopt -o filenames 2>/dev/null
            mapfile -t COMPREPLY < <(compgen -f -- "$word")
            ;;
"#;

const BASH_UNITS: &str = r#"        unit)
            local name of=()
            for ((i = 1; i < COMP_CWORD; i++)); do
                name=${COMP_WORDS[i]}
                if [[ $name == --pid || $name == --root ]]; then
                    [[ ${COMP_WORDS[i + 1]} == = ]] && ((i++))
                    of+=("$name=${COMP_WORDS[i + 1]}")
                fi
            done
            # Of these names nothing is expanded.
            while read -r name; do
                [[ $name == "$word"* ]] && COMPREPLY+=("$name")
            done < <(PROGRAM list "${of[@]}" 2>/dev/null)
            ;;
"#;

/// The placeholder `GENERAL` stands for the options that may precede the command.
const ZSH: &str = "    )
    _arguments -CGENERAL '--help[what there is]' '--version[the version]' '1: :->commands' '*:: :->rest'
    case $state in
        commands) _describe command commands ;;
        rest)
            case $line[1] in
";

const ZSH_END: &str = r#"            esac
            ;;
    esac
}
# Sourced, or found by name in fpath.
if [[ $funcstack[1] == _FUNCTION ]]; then
    _FUNCTION "$@"
else
    compdef _FUNCTION PROGRAM
fi
"#;

const ZSH_UNITS: &str = r#"_FUNCTION_units() {
    local -a units of
    local place
    for ((place = 1; place < CURRENT; place++)); do
        case $words[place] in
            --pid=* | --root=*) of+=($words[place]) ;;
            --pid | --root) of+=($words[place] $words[place+1]) ;;
        esac
    done
    units=(${(f)"$(PROGRAM list $of 2>/dev/null)"})
    compadd -a units
}
"#;

/// `__FUNCTION_command NAME...` succeeds if one of these commands was typed; without a NAME, if no command was typed
/// yet.
const FISH: &str = "\
# Completion of PROGRAM for fish; `PROGRAM completions fish` made it.
function __FUNCTION_command
    set -l words (commandline -opc)
    set -l value
    for word in $words[2..]
        if set -q value[1]
            set -e value
            continue
        end
        switch $word
            case VALUED
                set value yes
            case '-*'
            case '*'
                contains -- $word $argv
                return
        end
    end
    not set -q argv[1]
end
complete -c PROGRAM -f
complete -c PROGRAM -n __FUNCTION_command -l version -d 'the version'
complete -c PROGRAM -l help -d 'what the command does'
";

const FISH_UNITS: &str = "\
function __FUNCTION_units
    set -l of
    set -l words (commandline -opc)
    for place in (seq (count $words))
        switch $words[$place]
            case '--pid=*' '--root=*'
                set -a of $words[$place]
            case --pid --root
                set -a of $words[$place] $words[(math $place + 1)]
        end
    end
    PROGRAM list $of 2>/dev/null
end
";
