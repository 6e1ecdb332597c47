# Functions that print the status table of the nodes and run pings between them. images/lab.sh, images/containers.sh and
# images/appliance/run source this file. The caller defines `ask K PATH FILTER` (prints jq's result for a file of node
# K, or "-"), `inside K CMD...`, `mesh_address K`, `mode K`, `tail_of K`, and the variables $repo, $state, $wait_limit
# and $lab. $lab is the caller's command name, for messages.
# shellcheck shell=bash disable=SC2154

# shellcheck source=images/lib/host.sh
. "$repo/images/lib/host.sh"

say() { printf 'lab: %s\n' "$*"; }
warn() { printf 'lab: warning: %s\n' "$*" >&2; }
fail() {
    printf 'lab: error: %s\n' "$*" >&2
    exit 1
}

# The seconds for each wait with k3s, whose first start unpacks its binaries and generates the cluster's certificates.
# shellcheck disable=SC2034 # read by the labs
k3s_wait_limit=300

# `number NODE` prints the number of a node that is given as "node3" or "3".
number() {
    local k=${1#node}
    [[ $k =~ ^[1-9][0-9]?$ ]] || fail "unable to find node '$1': nodes are called node1, node2, ...; see $lab status"
    printf '%s\n' "$k"
}

# The pattern of a line in a node's file `knobs` that sets a variable.
# shellcheck disable=SC2034 # read by the labs
variable_knob='^[A-Za-z_][A-Za-z0-9_]*='

# `warn_of_knobs PATTERN` warns of each line in the nodes' knobs that is no comment, and does not match PATTERN.
warn_of_knobs() {
    local place
    while read -r place; do
        warn "$place is ignored: this lab has no such knob; write NAME=VALUE, without spaces around the sign"
    done < <(grep -HnsvE "^ *(#|\$)|$1" "$state"/node*/knobs | sed -E 's/(:[0-9]+):.*/\1/')
}

# `started PID` prints the start time of a process, in clock ticks since boot. It fails if the process does not exist or
# is a zombie.
started() {
    local stat fields
    { read -r stat <"/proc/$1/stat"; } 2>/dev/null || return 1
    read -ra fields <<<"${stat##*) }"
    [ "${fields[0]}" != Z ] || return 1
    printf '%s\n' "${fields[19]}"
}

# `pid_of K` prints the pid in node K's pid file, and fails if that process does not run. The pid may have been reused,
# so the start time is compared, too.
pid_of() {
    local pid since boot
    { read -r pid since boot <"$state/node$1/pid"; } 2>/dev/null || return 1
    [ "$boot" = "$(</proc/sys/kernel/random/boot_id)" ] && [ "$(started "$pid")" = "$since" ] || return 1
    printf '%s\n' "$pid"
}

# `await DESCRIPTION SECONDS COMMAND...` retries COMMAND every $pause seconds until it succeeds. After SECONDS it fails,
# with a warning unless DESCRIPTION is empty.
pause=0.1
await() {
    local description=$1 end=$((SECONDS + $2))
    shift 2
    until "$@"; do
        if [ "$SECONDS" -ge "$end" ]; then
            [ -z "$description" ] || warn "waited in vain for $description"
            return 1
        fi
        sleep "$pause"
    done
}

verified() { ask "$1" /run/cluster-os/peers.json '[.peers[] | select(.verified)] | length'; }
# `connected K` prints how many peers of node K had a handshake in the last 180 s, the lifetime of a WireGuard session.
# It queries wg0, since peers.json lags behind.
connected() {
    # The node's own clock is used, because that of an emulated machine may be slow.
    inside "$1" sh -c 'date +%s && wg show wg0 latest-handshakes' 2>/dev/null |
        awk 'NR == 1 { since = $1 - 180 } $2 > since { n++ } END { print n + 0 }'
}
units() {
    ask "$1" /run/cluster-os/status.json '[.units[] | select(.state != "off" and .state != "skipped")] |
        "\([.[] | select(.state == "up" or .state == "done")] | length)/\(length)"'
}

# `ping_all SECONDS K...` makes each of these nodes ping all the others over wg0, in parallel, retrying for up to
# SECONDS. It writes the addresses that node K reached to $pings/K.
pings=
ping_all() {
    local limit=$1 from to targets
    shift
    pings=$(mktemp -d)
    local -A mesh=()
    for from in "$@"; do mesh[$from]=$(mesh_address "$from"); done
    for from in "$@"; do
        targets=()
        for to in "$@"; do [ "$to" = "$from" ] || targets+=("${mesh[$to]}"); done
        # shellcheck disable=SC2016 # the variables are the inner shell's
        inside "$from" sh -c 'limit=$1; shift; end=$(($(date +%s) + limit))
            for to; do
                [ "$to" != - ] || continue
                ( until ping -q -c 1 -W 2 "$to" >/dev/null 2>&1; do [ "$(date +%s)" -lt "$end" ] || exit 1; sleep 0.2; done; echo "$to" ) &
            done; wait' sh "$limit" "${targets[@]}" >"$pings/$from" 2>/dev/null 9>&- &
    done
    wait
}

# `k3s_unit K` prints the state of the unit k3s on node K, or "-" if that unit is missing, off or skipped.
k3s_unit() { ask "$1" /run/cluster-os/status.json '.units[] | select(.name == "k3s" and .state != "off" and .state != "skipped") | .state'; }
# `k3s_nodes K...` prints the numbers of those of these nodes that run k3s, one per line.
k3s_nodes() {
    local k
    for k; do [ "$(k3s_unit "$k")" = - ] || echo "$k"; done
}

# `first_server K...` prints the number of the first of these nodes that is a k3s server, and fails if none is.
first_server() {
    local k
    for k; do
        if (inside "$k" test -e /etc/rancher/k3s/k3s.yaml) 2>/dev/null; then
            echo "$k"
            return
        fi
    done
    return 1
}

# `kubectl ARGUMENT... -- K...` runs kubectl on the first of these nodes that is a k3s server.
kubectl() {
    local k words=()
    while [ "$1" != -- ]; do words+=("$1") && shift; done
    shift
    k=$(first_server "$@") || k=$1
    inside "$k" k3s kubectl "${words[@]}"
}

# `table K...` prints the status table of these nodes and the totals, using the results of `ping_all`. It fails unless
# every node reached every other, and every node with k3s is Ready.
table() {
    local k reached last found states='' all=0 wanted=$(($# * ($# - 1))) ready=0 members
    local form='%-8s %-16s %-10s %-20s %-12s %s\n' with_k3s='%-9s %s'
    members=$(k3s_nodes "$@" | wc -l)
    last='units up'
    if [ "$members" != 0 ]; then
        states=$(kubectl get nodes --no-headers --request-timeout=10s -- "$@" 2>&1) || warn "unable to ask Kubernetes: $(tail -n 1 <<<"$states")"
        last='units up  Kubernetes'
    fi
    # shellcheck disable=SC2059 # all rows share one format string
    printf "$form" node 'mesh address' WireGuard 'verified/connected' 'ping (wg0)' "$last"
    for k; do
        reached=$(wc -l <"$pings/$k")
        all=$((all + reached))
        last=$(units "$k")
        if [ "$members" != 0 ]; then
            # Kubernetes still reports a node as Ready for 40 s after it has stopped.
            found=$(k3s_unit "$k")
            case $found in
            up) found=$(awk -v "name=node$k" '$1 == name { print $2 }' <<<"$states") ;;
            -) ;;
            *) found="k3s: $found" ;;
            esac
            case $found in Ready | Ready,*) ready=$((ready + 1)) ;; esac
            # shellcheck disable=SC2059 # all rows share one format string
            last=$(printf "$with_k3s" "$last" "${found:--}")
        fi
        # shellcheck disable=SC2059 # all rows share one format string
        printf "$form" "node$k" "$(mesh_address "$k")" "$(mode "$k")" "$(verified "$k") / $(connected "$k")" "$reached/$(($# - 1))" "$last"
    done
    rm -rf "$pings"
    echo "$all of $wanted pings"
    [ "$members" = 0 ] || echo "$ready of $members nodes Ready in Kubernetes"
    [ "$all" = "$wanted" ] && [ "$ready" = "$members" ]
}

# `has_reported_ready K NODES` succeeds if that NodeList has node K as Ready, by a report of its present kubelet.
# After a restart a Node is still Ready from before, until the new kubelet reports that it is not yet.
has_reported_ready() {
    local began
    began=$(ask "$1" /run/cluster-os/status.json '.units[] | select(.name == "k3s") | (.since - .ready_ms) / 1000 | floor')
    # `fromdate` of jq 1.6 is an hour off in a zone with daylight saving time.
    TZ=UTC jq -en --arg name "node$1" --argjson began "$began" 'any(inputs.items[] | select(.metadata.name == $name).status.conditions[];
        .type == "Ready" and .status == "True" and (.lastHeartbeatTime | fromdate) >= $began)' <<<"$2" >/dev/null 2>&1
}

# `kubernetes_has_settled K...` succeeds if these nodes are all Ready, or if the k3s of one has failed. PID 1 does not
# restart that one, and the other nodes may wait for it for ever.
kubernetes_has_settled() {
    local k states='' listed
    for k; do states+=" $(k3s_unit "$k")"; done
    [[ $states != *failed* ]] || return 0
    [ -z "${states// up/}" ] || return 1

    listed=$(kubectl get nodes --output=json --request-timeout=10s -- "$@" 2>/dev/null) || return 1
    for k; do has_reported_ready "$k" "$listed" || return 1; done
}

# `join_kubernetes K...` waits until those of these nodes that run k3s are Ready in Kubernetes. On a busy host a server
# may lose its lease and start again meanwhile.
join_kubernetes() {
    # Each poll takes CPU time from k3s, so the pause is long.
    local k members pause=2
    mapfile -t members < <(k3s_nodes "$@")
    [ "${#members[@]}" != 0 ] || return 0
    say "waiting until Kubernetes has ${#members[@]} nodes Ready (at most $wait_limit s)"
    await Kubernetes "$wait_limit" kubernetes_has_settled "${members[@]}" || true

    for k in "${members[@]}"; do
        [ "$(k3s_unit "$k")" != up ] || continue
        warn "k3s on node$k is $(k3s_unit "$k"); the end of its log:"
        inside "$k" initctl logs k3s 2>/dev/null | tail -n 10 | sed "s/^/    node$k: /" >&2
    done
}

# `ready N K` succeeds if node K has a mesh address and has verified at least N - 1 peers. It may have more peers, since
# nodes of an earlier `up` may still run.
ready() {
    local others
    others=$(verified "$2")
    [ "$(mesh_address "$2")" != - ] && [[ $others =~ ^[0-9]+$ ]] && [ "$others" -ge $(($1 - 1)) ]
}

# `meet N` waits until nodes 1 to N have verified each other, and prints the status table. It fails unless every node
# reaches every other over wg0.
meet() {
    local n=$1 k late=()
    say "waiting until every node has wg0 and has verified the $((n - 1)) others (at most $wait_limit s)"
    local end=$((SECONDS + wait_limit))
    for ((k = 1; k <= n; k++)); do
        if await "" "$((end > SECONDS ? end - SECONDS : 0))" ready "$n" "$k"; then
            say "node$k is ready: $(mesh_address "$k") ($(mode "$k")), $(verified "$k") others verified"
        else
            late+=("$k")
        fi
    done
    for k in "${late[@]}"; do
        warn "node$k is late: mesh address $(mesh_address "$k"), $(verified "$k") of $((n - 1)) peers verified, units up $(units "$k"); the end of its log:"
        tail_of "$k"
    done
    say "pinging from every node to every other over wg0"
    # shellcheck disable=SC2046 # each node number is one argument
    ping_all "$([ "${#late[@]}" = 0 ] && echo "$((wait_limit / 3))" || echo 2)" $(seq "$n")
    for ((k = 1; k <= n; k++)); do
        if [ "$(wc -l <"$pings/$k")" -lt $((n - 1)) ] && [ "${#late[@]}" = 0 ]; then
            warn "node$k reaches only: $(tr '\n' ' ' <"$pings/$k"); the end of its log:"
            tail_of "$k"
        fi
    done
    # shellcheck disable=SC2046
    join_kubernetes $(seq "$n")
    # The address is checked too, because in a cluster of one node there is no ping that could fail.
    # shellcheck disable=SC2046
    if ! table $(seq "$n") || [ "$(mesh_address 1)" = - ]; then
        fail "unable to bring every node up: see above; $lab logs NODE shows more"
    fi
}

# `conclude SECONDS COMMAND` ends the output of `up` with what to type next. COMMAND gives the lab a k3s.
conclude() {
    if [ -n "$(k3s_nodes 1)" ]; then
        say "up after $1 s; try: $lab exec node1 k3s kubectl get nodes"
    else
        say "these nodes run no Kubernetes; for that: $2"
        say "up after $1 s; try: $lab exec node1 wg show"
    fi
}

# --- building ------------------------------------------------------------------------------------------------------

# The arguments of cargo that select the programs of a node, without those of a machine.
node_programs=(--no-default-features --features 'ctl,userspace' --bins)

# `build PROFILE` builds the programs of a node with that cargo profile, and prints their directory. If LAB_BIN is set,
# it only prints that directory.
build() {
    if [ -n "${LAB_BIN:-}" ]; then
        readlink -f "$LAB_BIN"
        return
    fi
    require_rust "$repo"
    install_packages "${linker_packages[@]}" >&2
    say "building the programs with the profile $1" >&2
    (
        trap 'give_back "$repo"' EXIT
        cd "$repo" && cargo build --profile "$1" "${node_programs[@]}" 9>&- >&2
    ) || fail "unable to build: cargo failed; its messages are above"
    printf '%s/%s/%s\n' "$(cd "$repo" && realpath "${CARGO_TARGET_DIR:-target}")" "$(rustc -vV | sed -n 's/^host: //p')" "${1/#dev/debug}"
}
