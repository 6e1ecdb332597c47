# Finds the mistakes by which a shell test would pass without testing: a command that does not exist, and a negation whose
# status nothing reads. check.sh sources this file.
# shellcheck shell=bash disable=SC2154

# A subshell can only report to a file. This one is outside of $checks, since a trap of EXIT runs after `summary`.
mistakes=$checks.mistakes
negations_program=$(readlink -f "$(dirname "${BASH_SOURCE[0]}")/negations.awk")
# The files that have run a command, each with the directory that its path may be relative to.
declare -A script_files=()

# Bash calls this for a name without a slash, also in a trap.
command_not_found_handle() {
    echo "${BASH_SOURCE[1]:-$0}: line ${BASH_LINENO[0]}: $1: command not found" >&2
    echo "${BASH_SOURCE[1]:-$0}:${BASH_LINENO[0]}: there is no command $1" >>"$mistakes"
    return 127
}

# `note_unknown_program PLACE ARGUMENT...` looks up the program of the command that is about to run, whose positional
# parameters are the ARGUMENTs. This finds what bash has no hook for: a path, and a name behind `timeout` or `env`.
#
# The words are expanded here, so the locals have names that no test uses.
note_unknown_program() {
    local - _place=$1 _rest="$BASH_COMMAND " _word _program _caller=shell
    local -a _expanded
    set +o nounset
    shift

    while take_plain_word; do
        case $_word in
        PATH=*) return 0 ;;
        [A-Za-z_]*=*) continue ;;
        *=*) return 0 ;;
        esac

        eval "_expanded=($_word)"
        for _program in "${_expanded[@]}"; do
            case $_caller:$_program in
            shell:. | shell:source | shell:trap) _caller=$_program ;;
            *:env | *:exec | *:nice | *:nohup | *:setsid | *:timeout) _caller=wrapper ;;
            wrapper:[0-9]*) ;;
            *)
                may_call "$_caller" "$_program" || echo "$_place: there is no command $_program" >>"$mistakes"
                return 0
                ;;
            esac
        done
    done
}

# `may_call CALLER WORD` fails if CALLER would not find the command WORD.
may_call() {
    local first=${2%%[ ;]*}
    case $1 in
    shell) type -t -- "$2" >/dev/null ;;
    # An option or a variable may change the search.
    wrapper) [[ $2 == -* || $2 == *=* ]] || type -P -- "$2" >/dev/null ;;
    # Inside of a trap, bash does not tell which command runs.
    trap) [[ $first != */* || $first == *[\$\"\'=]* || -x $first ]] ;;
    *) [[ $2 != */* || -e $2 ]] ;;
    esac
}

# Moves the first word of $_rest to $_word. It fails unless a second expansion of that word has no effect.
take_plain_word() {
    local quotes opening closing
    _word=''
    while [ -n "$_rest" ]; do
        _word+=${_word:+ }${_rest%% *} _rest=${_rest#* }
        [[ -n $_word && $_word != *[!]A-Za-z0-9_./,:\;@%#*\"\'\$={}\ [-]* ]] || return 1

        quotes=${_word//[!\"\']/} opening=${_word//[!\{\[]/} closing=${_word//[!\}\]]/}
        [[ $quotes != *\"\'* && $quotes != *\'\"* && ${#opening} = "${#closing}" ]] || return 1
        [ $((${#quotes} % 2)) = 1 ] || return 0
    done
    return 1
}

note_idle_negations() {
    local file path paths=()
    for file in "${!script_files[@]}"; do
        path=$file
        [[ $file == /* ]] || path=${script_files[$file]}/$file
        [ ! -f "$path" ] || paths+=("$path")
    done

    local found
    found=$(awk -f "$negations_program" "${paths[@]}" </dev/null) || found="unable to run $negations_program"
    [ -z "$found" ] || echo "$found" >>"$mistakes"
}

# `report_mistakes NAME` prints the mistakes since the last call, as a failure of NAME. It fails if there are any.
report_mistakes() {
    [ -s "$mistakes" ] || return 0
    printf 'not ok %s: ' "$1"
    first_ten <"$mistakes" | sed '2,$s/^/    /'
    rm -f "$mistakes"
    return 1
}

# Makes a mistake in the script's trap of EXIT fail the script.
watch_cleanup() {
    [ "$BASHPID" = $$ ] || return 0
    # The words are: trap -- COMMANDS EXIT
    local -a words
    eval "words=($(trap -p EXIT))"
    # shellcheck disable=SC2064 # the present commands are a part of the new trap
    trap "${words[2]:-}"$'\n''report_mistakes cleanup || exit 1' EXIT
    # shellcheck disable=SC2034 # check.sh reads it
    is_cleaning_up=yes
}
