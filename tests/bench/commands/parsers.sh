#!/usr/bin/env bash
# Times the commands that read a user's file, with ten entries, and with as many as its limit allows.
set -euo pipefail
here=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
PATH=$(readlink -f "$LAB_BIN"):$PATH
# shellcheck source=tests/bench/commands/measure.sh
. "$here/measure.sh"
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"

# `entries MOST FORMAT` prints FORMAT for each entry, with its number for each @ and that of the one before for each ^.
entries() {
    perl -E '($count, $format) = @ARGV; for $k (1 .. $count) { say $format =~ s/@/$k/gr =~ s/\^/$k - 1/ger }' "$(scaled 10 "$1")" "$2"
}
first_unit=$'[unit.u0]\nexec = ["true"]'
variables=$(seq -f 'V%g = "a value of some length"' 240 | paste -sd ,)

{ echo "$first_unit" && entries 999 $'[unit.u@]\nexec = ["true"]\nneeds = ["u^"]'; } >chain.toml
entries 1000 $'[unit.u@]\nexec = ["true"]\n'"env = { $variables }" >wide.toml
{ echo "$first_unit" && echo 'env = {' | tr -d '\n' && entries 400000 'V@ = "@"' | paste -sd , | tr -d '\n' && echo '}'; } >variables.toml
entries 70000 'V@=@' >variables.env
printf '%s\nenv-file = "%s"\n' "$first_unit" "$work/variables.env" >env-file.toml
{ echo '[supervisord]' && entries 990 $'[program:p@]\ncommand=true %(program_name)s\npriority=@'; } >supervisord.conf
entries 990 'p@: true @' >Procfile
entries 990 '*/5 1-4 * * 1 true @' >./crontab
for k in $(entries 1000 @); do printf '[Unit]\nAfter=s%d.service\n[Service]\nExecStart=/bin/true\n' $((k - 1)) >"s$k.service"; done

for file in chain.toml wide.toml variables.toml env-file.toml supervisord.conf Procfile crontab; do typed initctl check "$file"; done
measure 'initctl convert *.service' initctl convert ./*.service

key="cluster: {auth_key: $(head -c 32 /dev/urandom | base64)}"
{ printf '%s\nk3s:\n  agent:\n' "$key" && entries 2490 '    option-@: @'; } >keys.yaml
{ printf '%s\nfirewall:\n  allow:\n' "$key" && entries 4990 '  - @'; } >ports.yaml
{ printf '%s\ndiscovery:\n  bootstrap_peers:\n' "$key" && entries 4990 '  - node@.example.com'; } >peers.yaml
{ echo "$key" && entries 20000 '# This line is comment number @ of the file.'; } >comments.yaml
for file in keys.yaml ports.yaml peers.yaml comments.yaml; do typed node-agent config "$file"; done
