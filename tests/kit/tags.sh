# Selects the tests of a Rust suite by their tags. tests/README.md lists the tags. The caller sets $repo.
# shellcheck shell=bash disable=SC2154

# `tagged SUITE 'TAG...' COMMAND...` prints the names of the tests that have one of the tags, and fails if a tag selects
# none. COMMAND runs the suite. A TAG with `::` is the beginning of a name instead.
#
# A test has the tags of the line `/// Tags: a, b` above it, else those of `//! Tags: a, b` in its file, else `host`.
# An ignored test has only those of its own line, so the entry points for child processes have none.
tagged() {
    local names ignored root sources
    names=$("${@:3}" --list --format terse) || return
    ignored=$("${@:3}" --list --format terse --ignored) || return
    root=$repo/tests/init/$1
    [ -d "$root" ] || root=$repo/tests/node/$1
    mapfile -t sources < <(find "$root" -name '*.rs')

    # awk reads the sources for their tags, then the names of the ignored tests, and then all names, of which it prints
    # the selected ones.
    ROOT=$root/ awk -v "suite=$1" -v "wanted=$2" '
        BEGIN { count = split(wanted, want, " ") }

        part == "source" {
            sub(/\r$/, "")
            if (FNR == 1) {
                # The path a/b.rs or a/b/mod.rs becomes the prefix a::b::, and main.rs the empty prefix.
                module = substr(FILENAME, length(ENVIRON["ROOT"]) + 1)
                sub(/(\/mod)?\.rs$/, "/", module); sub(/^main\//, "", module); gsub(/\//, "::", module)
                of_module[module] = "host"
            }
            if (/^\/\/! Tags: /) of_module[module] = substr($0, 11)
            if (/^\/\/\/ Tags: /) above = substr($0, 11)
            # The next function gets the tags above it.
            if (above != "" && sub(/^(pub[^ ]* )?fn /, "")) { sub(/\(.*/, ""); of_test[module $0] = above; above = "" }
            next
        }

        # The lists have a line "NAME: test" for each test.
        !sub(/: test$/, "") { next }
        part == "ignored" { if (!($0 in of_test)) of_test[$0] = ""; next }

        {
            # Finds the innermost module of the test that has a file.
            module = $0; sub(/[^:]*$/, "", module)
            while (!(module in of_module) && sub(/[^:]*::$/, "", module)) continue
            tags = ($0 in of_test) ? of_test[$0] : (module in of_module) ? of_module[module] : "host"
            is_selected = 0
            for (i = 1; i <= count; i++)
                if (want[i] ~ /::/ ? index($0, want[i]) == 1 && tags != "" : index(", " tags ", ", ", " want[i] ", "))
                    is_selected = found[i] = 1
            if (is_selected) print
        }

        END {
            for (i = 1; i <= count; i++)
                if (!found[i]) { print "error: no test of " suite " has the tag " want[i] "; see tests/README.md" >"/dev/stderr"; exit 1 }
        }' part=source "${sources[@]}" part=ignored <(echo "$ignored") part=names <(echo "$names")
}
