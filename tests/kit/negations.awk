# Prints the place of each `! COMMAND` of these bash scripts whose status nothing reads. Bash runs no trap of ERR
# for a negation, so such a line cannot fail a test.
#
#   awk -f tests/kit/negations.awk SCRIPT...
#
# A status is read by `if`, `while`, `until`, `&&` and `||`, by a next command with `$?`, and by the caller of a function.
# Each parsing function returns the positions of the negations that give its construct its status.

FNR == 1 { scan(); file = FILENAME }
{ text = text $0 "\n" }
END { scan() }

function scan() {
    at = 1
    for (advance(); token != ""; advance()) report(list())
    text = ""
}

function report(positions,    count, each, i, before, line, lines) {
    count = split(positions, each, " ")
    for (i = 1; i <= count; i++) {
        before = substr(text, 1, each[i])
        line = gsub(/\n/, "", before) + 1
        split(text, lines, "\n")
        sub(/^[ \t]+/, "", lines[line])
        print file ":" line ": nothing reads the status of this negation: " lines[line]
    }
}

# --- commands --------------------------------------------------------------------------------------------------------

function list(    negations) {
    for (;;) {
        while (token == "\n" || token == ";") advance()
        if (token == "" || token ~ /^([)}]|;;&?|;&|then|elif|else|fi|do|done|esac)$/) return negations
        if (negations != "" && !reads_status()) report(negations)

        negations = and_or()
        if (token == "&") {
            report(negations)
            negations = ""
            advance()
        }
    }
}

function reads_status(    statement) {
    statement = substr(text, token_at)
    match(statement, /[;\n]/)
    return substr(statement, 1, RSTART - 1) ~ /^(return|exit) *$|\$\?/
}

function and_or(    negations, operator) {
    negations = pipeline()
    while (token == "&&" || token == "||") {
        operator = token
        do advance(); while (token == "\n")
        if (operator == "||" && (token == "true" || token == ":")) report(negations)
        negations = pipeline()
    }
    return negations
}

function pipeline(    negations) {
    for (; token == "!" || token == "time"; advance()) {
        if (token == "!") negations = " " token_at
    }
    negations = negations command()
    while (token == "|" || token == "|&") {
        do advance(); while (token == "\n")
        negations = negations command()
    }
    return negations
}

function command(    negations) {
    if (token == "{" || token == "(") {
        advance()
        negations = list()
    } else if (token == "if") {
        negations = branches()
    } else if (token == "case") {
        negations = arms()
    } else if (token ~ /^(while|until|for|select)$/) {
        advance()
        list()
        advance()
        # A loop forgets the status of each round but the last.
        report(list())
    } else if (token == "[[") {
        while (token != "]]" && token != "") advance()
    } else {
        simple_command()
        return ""
    }

    do advance(); while (token ~ /^([0-9]*|&|[{][a-z_]+[}])[<>]/)
    return negations
}

function branches(    negations) {
    while (token == "if" || token == "elif" || token == "else") {
        if (token != "else") {
            advance()
            list()
        }
        advance()
        negations = negations list()
    }
    return negations
}

function arms(    negations) {
    while (token != "in" && token != "") advance()
    for (;;) {
        do advance(); while (token == "\n")
        if (token == "esac" || token == "") return negations
        while (token != ")" && token != "") advance()
        advance()
        negations = negations list()
        if (token == "esac") return negations
    }
}

# This includes the definition of a function or a coprocess, whose body has a status of its own.
function simple_command(    is_definition) {
    is_definition = token == "function" || token == "coproc"
    while (token !~ /^([;&|()\n]*)$/ && !(is_definition && token == "{")) advance()
    if (token == "(") {
        is_definition = 1
        advance()
        advance()
    }
    if (!is_definition) return

    while (token == "\n") advance()
    command()
}

# --- words -----------------------------------------------------------------------------------------------------------

# Steps over the pattern if the text continues with it. No such match is longer than a line.
function take(pattern) {
    if (!match(substr(text, at, 400), "^(" pattern ")")) return 0
    at += RLENGTH
    return 1
}

# Sets `token` to the next operator or word, and `token_at` to its position. At the end of the text the token is empty.
function advance(    start) {
    while (take("[ \t]+|\\\\\n")) continue
    if (take("#")) skip_past("\n", -1)

    start = at
    if (take("\n")) {
        skip_here_documents()
        token = "\n"
    } else {
        if (take("\\(\\(")) nested("(", ")", 2)
        else if (substr(text, at, 2) == "&>" || !take(";;&?|;&|&&|\\|[|&]?|[;&()]")) word()
        token = substr(text, start, at - start)
    }
    token_at = start
}

function word(    start) {
    while (at <= length(text)) {
        start = at
        if (take("[<>]\\(")) substitution()
        else if (take("<<<[ \t]*")) continue
        else if (take("<<-?[ \t]*[^ \t\n;&|()<>]+")) delimiters = delimiters " " substr(text, start, at - start)
        else if (take("(&>>?|[<>]+[&|]?)[ \t]*")) continue
        # An array, or a pattern of extglob.
        else if (take("[=@!?*+]\\(")) nested("(", ")", 1)
        else if (substr(text, at, 1) ~ /[ \t\n;&|()]/) return
        else if (!quotation() && !expansion()) at++
    }
}

function quotation() {
    if (take("'")) skip_past("'", 0)
    else if (take("\\$'")) while (at <= length(text) && !take("'")) at += substr(text, at, 1) == "\\" ? 2 : 1
    else if (take("\"")) while (at <= length(text) && !take("\"")) { if (!expansion()) at++ }
    else return 0
    return 1
}

function expansion() {
    if (take("\\\\")) at++
    else if (take("\\$\\(\\(")) nested("(", ")", 2)
    else if (take("\\$\\(")) substitution()
    else if (take("\\$[{]")) nested("{", "}", 1)
    else if (take("`")) skip_past("`", 0)
    else return 0
    return 1
}

# Only an assignment has the status of its substitution, and that can be negated as a whole.
function substitution() {
    advance()
    report(list())
}

function nested(opening, closing, depth,    character) {
    while (depth > 0 && at <= length(text)) {
        if (opening == "(" && take("[ \t\n]#")) skip_past("\n", -1)
        if (quotation() || expansion()) continue
        character = substr(text, at++, 1)
        depth += (character == opening) - (character == closing)
    }
}

function skip_past(end, offset,    found) {
    found = index(substr(text, at), end)
    at = found ? at + found - 1 + length(end) + offset : length(text) + 1
}

function skip_here_documents(    count, each, i, start, line) {
    gsub(/<<-?|['"\\]/, "", delimiters)
    count = split(delimiters, each, " ")
    delimiters = ""
    for (i = 1; i <= count; i++) {
        do {
            start = at
            skip_past("\n", 0)
            line = substr(text, start, at - start - 1)
            sub(/^\t+/, "", line)
        } while (line != each[i] && at <= length(text))
    }
}
