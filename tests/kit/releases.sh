# Finds the commit of a release in the manual's table. The caller sets $repo.
# shellcheck shell=bash disable=SC2154

# `commit_of RELEASE` prints its commit. Any other name is taken for a revision of git, and printed as it is.
commit_of() {
    awk -v release="$1" '$1 == "|" && $2 == release { commit = $4 } END { print (commit ? commit : release) }' \
        "$repo/src/docs/reference/release-files.md"
}
