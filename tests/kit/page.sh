# Takes the commands from a guide, runs them, and compares their output with the page. It needs check.sh and $repo.
#
# A command is an `sh` block, or code in the text that has several words. A `text` block directly behind an `sh` block is
# its output. A test must run each command, or give the reason why it does not.
# shellcheck shell=bash disable=SC2154

# The seconds that one command may take. A test whose commands build something raises them.
command_limit=300

# `read_guide NAME [HEADING]` sets `commands` and `outputs`, from the whole page or from its section `## HEADING`. Their
# index is the place on the page: 100 times the line, plus a count. NAME is a guide, or a path such as reference/upgrade.
read_guide() {
    local heading=${2:-} line number=0 fence='' block='' section='' at quoted
    # `code` matches the first code span of a line, and the rest. `command` matches a span that begins with a program or
    # with VARIABLE=VALUE, and has a second word other than `=`.
    # shellcheck disable=SC2016 # the backquotes are Markdown
    local code='`([^`]*)`(.*)' command='^([a-z./][^ :]*|[A-Z_]+=[^ ]+) [^=]'
    local directory=$repo/src/docs
    [[ $1 == */* ]] || directory+=/guide
    guide=$1.md commands=() outputs=()
    while IFS= read -r line; do
        at=$((++number * 100))
        if [[ $line == '## '* ]]; then section=${line#'## '}; fi
        [ "$section" = "${heading:-$section}" ] || continue
        # `fence` is the language of the code block that the line is in, and empty in running text. The cases are: a
        # block of commands opens, another block opens, a block closes, a line of commands, a line of output, and
        # running text.
        case $fence:$line in
        :*'```sh' | :*'```bash' | :*'```console' | :*'```') fence='sh' block=$at ;;
        :*'```'*) fence=${line##*\`} ;;
        *:*'```') fence='' ;;
        sh:*) commands[block]+=$line$'\n' ;;
        text:*) if [ -n "$block" ]; then outputs[block]+=$line$'\n'; fi ;;
        :?*)
            block=''
            while [[ $line =~ $code ]]; do
                line=${BASH_REMATCH[2]}
                quoted=${BASH_REMATCH[1]}
                if [[ $quoted =~ $command ]]; then commands[at++]=$quoted; fi
            done
            ;;
        esac
    done <"$directory/$guide"
}

# `take PART` removes the first remaining command that contains PART, and sets `typed`, `shown` and `place`.
take() {
    local at
    for at in "${!commands[@]}"; do
        [[ ${commands[at]} == *"$1"* ]] || continue
        typed=${commands[at]} shown=${outputs[at]:-} place=$guide:$((at / 100))
        unset 'commands[at]'
        return
    done
    because "$guide has no further command with: $1"
}

# Replaces what differs between runs: keys, mesh addresses, versions, pids, times, load, sizes and the width of columns.
generalized() {
    sed -E 's,[[:space:]]+, ,g; s, $,,; s,[A-Za-z0-9+/]{42\,}=*,KEY,g; s,\b[0-9a-f]{8}\b,KEY,g; s,10\.42\.[0-9.]+,MESH,g
        s, [0-9]+\.[0-9]+\.[0-9]+(\+[0-9a-f]{7})? , VERSION ,; s,\b(pid|up) [0-9]+,\1 PID,; s,( ([0-9.]+(ms|s|m|h))+)+\b, TIME,g
        s, [0-9.]+( [0-9]+% of [0-9.]+[KMGT]){2}, USAGE,'
}

# `attempt RUNNER...` runs the command that was taken last. It must succeed, and print each line that the page shows.
attempt() {
    local lacking status=0
    # A daemon that the command leaves would hold a pipe open.
    "$@" timeout "$command_limit" bash -e -o pipefail -c "$typed" >"$checks/printed" 2>&1 </dev/null || status=$?
    printed=$(<"$checks/printed")
    printf '$ %s\n%s\n' "${typed%$'\n'}" "$printed"
    [ "$status" = 0 ] || because "$place exits with $status" || return
    # The lines that the page shows, and that the command has not printed.
    lacking=$(printf %s "$shown" | generalized | grep -vxFf <(generalized <<<"$printed")) || true
    [ -z "$lacking" ] || because "$place does not print: $lacking" || return
    # check.sh must not report the reason of an earlier attempt.
    # shellcheck disable=SC2034 # check.sh reads it
    why=''
}

# `follow PART RUNNER...` runs the next command that contains PART, behind the words RUNNER.
follow() { take "$1" && attempt "${@:2}"; }

# `follow_until_it_works PART RUNNER...` is `follow` for a check, which a reader repeats until the nodes have converged.
follow_until_it_works() { take "$1" && within "$generous" attempt "${@:2}"; }

# `not_run CODE REASON` accounts for code on the page that this test does not run.
not_run() {
    take "$1" || return
    [ "${typed%$'\n'}" = "$1" ] || because "$place is no longer '$1', which is not run because $2"
}

# Fails if the page or section has a command that was neither run nor accounted for.
nothing_remains() { [ "${#commands[@]}" = 0 ] || because "$guide has commands that the test lacks: ${commands[*]}"; }

# `yaml_of PART [NAME]` prints the first `yaml` block that contains PART, without the indentation of its list. It reads
# the guide NAME, or else the page that was read last.
yaml_of() {
    local page=${2:-${guide%.md}}.md
    [[ $page == */* ]] || page=guide/$page
    # `indent` is the column at which the current `yaml` block begins, and 0 outside of one.
    awk -v part="$1" '
        /^ *```/ { if (index(block, part)) { printf "%s", block; found = 1; exit }; indent = /yaml/ ? index($0, "`") : 0; block = ""; next }
        indent { block = block substr($0, indent) "\n" }
        END { exit !found }' "$repo/src/docs/$page"
}
