# Lets node1 and node2 of a bed take upgrades like machines, by node/boot. A scenario sources it.
# shellcheck shell=bash disable=SC2154

node_parts=/var/lib/rancher/k3s/data/parts
signing_key=$LAB_STATE/node3/upgrade.key

# `become_machine K` gives node K an ESP with the good image 1, and the unit `upgrade`.
become_machine() {
    openssl pkey -in "$signing_key" -pubout -out "$LAB_STATE/node$1/etc/upgrade.pub" || return
    cat >"$LAB_STATE/node$1/etc/units.d/machine.toml" <<END
[unit.boot]
type = "oneshot"
exec = ["$node_parts/node/boot"]
[unit.identity]
needs = ["boot"]
[unit.upgrade]
type = "oneshot"
exec = ["sh", "-c", "xargs applianced trial-boot </run/image/trial-seconds"]
needs = ["boot"]
END
    on "$1" sh -e <<END
rm -rf /esp && mkdir -p /esp/loader/entries /esp/EFI/clusteros
echo true >/esp/EFI/clusteros/1.efi
printf 'title ClusterOS 1\nsort-key clusteros\nversion 1\nefi /EFI/clusteros/1.efi\n' >/esp/loader/entries/clusteros-1.conf
$node_parts/node/boot
applianced trial-boot
initctl restart node-agent
END
}

# `release K VERSION SCRIPT` writes a signed upgrade file to /VERSION.upgrade on node K.
release() {
    local head=$checks/manifest signature
    printf 'clusteros upgrade 1\nproduct clusteros %s\nversion %s\nsize %s\nsha256 %s\n' \
        "$(uname -m)" "$2" "${#3}" "$(printf %s "$3" | sha256sum | cut -c 1-64)" >"$head"
    signature=$(openssl pkeyutl -sign -rawin -inkey "$signing_key" -in "$head" | base64 -w 0) || return
    printf '%s\nsignature %s\n%s' "$(<"$head")" "$signature" "$3" >"/proc/$(pid1 "$1")/root/$2.upgrade"
}

# `baseline K FILTER` succeeds if that filter of jq holds for the baseline of node K.
baseline() { jq -e "$2" "$LAB_STATE/node$1/lib/trial.json"; }

# `last_boots_are K VERSIONS` succeeds if the last boots of node K were of these images.
last_boots_are() { [[ $(xargs <"$LAB_STATE/node$1/over/upper/esp/boots") == *"$2" ]]; }

# `has_exited PID` succeeds if that process of the host is gone.
has_exited() { [ ! -e "/proc/$1" ]; }

# `powered COMMAND...` starts each machine whose PID 1 has exited for a reboot, and runs COMMAND.
powered() {
    local k
    for k in 1 2; do
        if [ -e "$LAB_STATE/node$k/exit" ]; then
            # A failed start is ignored, because the caller repeats `powered` until COMMAND succeeds.
            { bed_kill "$k" && lab start "$k"; } || true
        fi
    done
    "$@"
}
