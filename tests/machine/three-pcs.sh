#!/usr/bin/env bash
# Follows the first guide as a new owner would, with three PCs in QEMU that have a USB stick and a used disk each. The test
# reaches them only by SSH, their power buttons and their screens. Their router stands for k3s's releases, the time server,
# ntfy and the place of the backups. pc-kubernetes.sh says what stands for k3s. The scenario first-app of tests/kubernetes
# runs the guide's app. The second PC has a UEFI whose boot order has only its disk, and the others a BIOS that prefers
# the stick. Only after a PC has died does the test turn on the template's alerts and backups.
#
#   LAB_BIN=DIR tests/machine/three-pcs.sh
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

APPLIANCE_KERNEL=linux-image-amd64
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/pcs.sh
. "$repo/tests/machine/pcs.sh"
# shellcheck source=tests/machine/time.sh
. "$repo/tests/machine/time.sh"
# shellcheck source=tests/kit/k3s-server.sh
. "$repo/tests/kit/k3s-server.sh"
# shellcheck source=tests/machine/pc-kubernetes.sh
. "$repo/tests/machine/pc-kubernetes.sh"
# shellcheck source=tests/machine/pull-a-plug.sh
. "$repo/tests/machine/pull-a-plug.sh"
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"
unset APPLIANCE_KEY APPLIANCE_IMAGE
# shellcheck disable=SC2031 # only the installation of packages has another PATH
PATH=$("$repo/tests/backup/programs.sh"):$PATH || exit

page=$repo/src/docs/guide/three-pcs.md home=$run/home
controllers=([1]=ide-hd [2]='nvme,serial=disk' [3]=virtio-blk-pci)

# Counts the numbered steps of the guide. A step that is done for each PC or stick counts three times.
has_few_steps() {
    local steps
    steps=$(awk '/^[0-9]+\. / { steps += / each / ? 3 : 1 } END { print steps }' "$page")
    ((steps >= 13 && steps <= 25)) || because "the guide has $steps steps"
}

in_home_directory() { (cd "$home" && "$@"); }

gets_the_image() {
    mkdir -p "$home/.ssh" "$run/bin" || return
    serve_k3s "$run/k3s-web" || return
    list_k3s_at 10.99.0.254:8001 || return
    release_k3s v1.36.2+k3s1 "$k3s_that_fetches_its_parts" || return
    stable_is v1.36.2+k3s1 || return
    "$repo/images/release-disks" "$home/target/disks"
}

writes_the_sticks() {
    local k command
    read_guide three-pcs 'Write the sticks' || return
    take 'xz -dc' || return
    command=${typed/VERSION/*} || return
    for k in 1 2 3; do
        typed=${command/sudo dd of=\/dev\/sdX/dd of=$run/stick$k} || return
        attempt in_home_directory || return
        truncate -s 1000MB "$run/stick$k" || return
    done
    nothing_remains
}

makes_the_keys() {
    read_guide three-pcs 'Make the keys' || return
    follow 'openssl rand' in_home_directory || return
    key=$printed || return

    # The path of the key is given, because ssh-keygen ignores $HOME and takes the home from the password file.
    take ssh-keygen || return
    typed=${typed/-t ed25519/-t ed25519 -q -N \'\' -f .ssh/id_ed25519} || return
    attempt in_home_directory env HOME="$home" || return
    ssh_key=$printed

    printf '#!/bin/sh\nexec %s -F /dev/null -i %s -o UserKnownHostsFile=%s -o StrictHostKeyChecking=accept-new -o BatchMode=yes "$@"\n' \
        "$(command -v ssh)" "$home/.ssh/id_ed25519" "$home/.ssh/known_hosts" >"$run/bin/ssh" || return
    chmod +x "$run/bin/ssh" || return
    PATH=$run/bin:$PATH || return
    nothing_remains
}

# The owner edits the template, and must get the file that the guide shows. The first sed uncomments keys and fills in
# their values. The second removes comments and empty lines for the comparison with the guide's YAML block.
edits_the_file() {
    local k
    mtype -i "$run/stick1@@513M" ::node.yaml | sed -E 's/^( *)#(expect|roles|  k3s|install):/\1\2:/
        s/^(install:) .*/\1 erase/; s/^(  allow:) .*/\1 [22, 80]/; s/^(  auth_key:) $/\1 PASTE-THE-CLUSTER-KEY/
        s/^(  ssh_authorized_keys:) $/\1 PASTE-YOUR-SSH-KEY/' >"$run/edited" || return
    # shellcheck disable=SC2016 # the backquotes are Markdown
    sed -E 's/ *#.*//; s/ +$//; /^$/d' "$run/edited" |
        diff - <(sed -n '/```yaml/,/```$/{/```/d; s/^   //p}' "$page") || return

    sed "s|PASTE-THE-CLUSTER-KEY|$key|; s|PASTE-YOUR-SSH-KEY|$ssh_key|" "$run/edited" >"$run/node.yaml" || return
    for k in 1 2 3; do
        mcopy -D o -i "$run/stick$k@@513M" "$run/node.yaml" ::node.yaml || return
    done
}

start_router() {
    start_lan || return
    set_server_ahead 0 || return
    serve_time &
    receive_alerts &
    as_router python3 -m http.server --directory "$k3s_web" 8001 &
    as_router restic-rest-server --no-auth --path "$run/backups" &
} >"$run/router.log" 2>&1

start_kubernetes() {
    fetch_postgresql || return
    mkdir "$pc_files" || return
    cp -al "$postgresql" "$pc_files" || return
    rm -r "$pc_files/postgresql/include" || return
    start_control_plane || return
    offer_parts "$k3s_web"
}

# `switch_on K [stick [ARGUMENT...]]` powers PC K on. The arguments go to QEMU.
switch_on() {
    local stick=() first=,bootindex=1 second=,bootindex=2
    # PC 2 has a UEFI, whose boot order a bootindex would replace.
    if [ "$1" = 2 ]; then
        first='' second=''
    fi
    [ $# = 1 ] || stick=(-drive "if=none,id=stick,format=raw,file=$run/stick$1" -device "usb-storage,drive=stick,removable=on$first")
    power_pc "$1" -drive "if=none,id=disk,format=raw,file=$run/disk$1" -device "${controllers[$1]},drive=disk$second" "${stick[@]}" "${@:3}"
}

has_used_disks() {
    local k
    for k in 1 2 3; do
        truncate -s 8G "$run/disk$k" || return
        # One partition of type 7, NTFS, fills the disk.
        echo ,,7 | sfdisk --quiet "$run/disk$k" || return
    done
    install_uefi 2 -drive "if=none,id=disk,format=raw,file=$run/disk2" -device "${controllers[2]},drive=disk"
}
has_its_old_table() { [ "$(sfdisk --dump "$run/disk1" 2>&1)" = "$old_table" ]; }
save_the_stick() { cp --sparse=always "$run/stick1" "$run/good-stick"; }
restore_the_stick() { mv "$run/good-stick" "$run/stick1"; }

# The misspelt key leaves `disks` empty, so nothing would protect a data disk.
a_mistake_erases_nothing() {
    has_used_disks || return
    old_table=$(sfdisk --dump "$run/disk1") || return
    save_the_stick || return
    echo 'disks: {/mnt/media: {lable: media}}' | cat "$run/node.yaml" - |
        mcopy -D o -i "$run/stick1@@513M" - ::node.yaml || return
    switch_on 1 stick || return
    gets_to_show 1 'install has no effect' || return
    gets_to_show 1 'screen is up' || return
    pull_the_plug 1 || return
    restore_the_stick || return
    has_its_old_table
}
# The PC stays on its stick because it has two disks. The one that is left after the other has died is not to be erased.
the_surviving_disk_is_kept() {
    save_the_stick || return
    truncate -s 8G "$run/dying-disk" || return

    switch_on 1 stick -drive "if=virtio,format=raw,file=$run/dying-disk" || return
    gets_to_show 1 'has 2 internal disks' || return
    pull_the_plug 1 || return

    switch_on 1 stick || return
    gets_to_show 1 'is not installed' 'refused at an earlier boot, because this machine has 2' 'this stick joins no cluster' || return
    within "$generous" slowly on_pc 1 true || return

    pull_the_plug 1 || return
    restore_the_stick || return
    rm "$home/.ssh/known_hosts" || return
    has_its_old_table
}
has_lost_its_table() { ! has_its_old_table; }
# The power of the first PC fails while its disk is being overwritten.
installs() {
    local k
    switch_on 1 stick -set drive.disk.throttling.iops-write=20 || return
    within "$very_generous" has_lost_its_table || return
    ! has_shown 1 'the machine reboots now' &&
        pull_the_plug 1 ||
        because "the power has not failed in time" || return
    for k in 1 2 3; do switch_on "$k" stick; done
    choose_the_stick_once 2 || return
    for k in 1 2 3; do
        gets_to_show "$k" 'take the stick out' || return
    done
}
boots_from_the_disks() {
    local k
    for k in 1 2 3; do
        press_the_button "$k" || return
        rm "$run/stick$k" || return
        switch_on "$k" || return
    done
    for k in 1 2 3; do
        gets_to_show "$k" 'is healthy' || return
    done
}

lists_three() { attempt in_lan && [ "$(grep -c " $1 " <<<"$printed")" = 3 ]; }
are_healthy() {
    read_guide three-pcs 'Check the cluster' || return
    take 'node-agent nodes' || return
    typed=${typed//192.168.1.32/10.99.0.1} || return
    within "$generous" slowly lists_three healthy
}
# All servers of one cluster have the certificate authority of its founder.
run_one_k3s() {
    local k
    for k in 1 2 3; do
        within "$very_generous" slowly on_pc "$k" systemctl is-active k3s ||
            because "$(on_pc "$k" 'node-agent status; initctl status')" || return
        has "$(on_pc "$k" k3s --version)" v1.36.2+k3s1 || return
        on_pc "$k" cat /var/lib/rancher/k3s/server/tls/server-ca.crt >>"$run/authorities" || return
    done
    [ "$(sort -u "$run/authorities" | wc -l)" = 1 ] || because "the founders are: $(<"$run/authorities")" || return
    not_run 'node-agent status' 'all is well' || return
    take 'kubectl get nodes' || return
    typed=${typed//192.168.1.32/10.99.0.1} || return
    within "$generous" slowly lists_three Ready || return
    nothing_remains
}
# The key `install` stays in the file, and must do nothing on the disk.
stay_installed() {
    local k
    for k in 1 2 3; do
        has "$(on_pc "$k" initctl status self-install)" skipped || return
        on_pc "$k" node-agent status --check || return
    done
}

# The owner turns on the template's alerts and backups on the PCs that are left.
turns_on_alerts_and_backups() {
    local k
    password=$(openssl rand -base64 24) || return
    for k in 1 3; do
        on_pc "$k" applianced config read node.yaml | sed -E "s/^#(alerts|  url|backup|  to|  password):/\\1:/
            s|YOUR PASSWORD|$password|; s|https://YOUR-SERVER/YOUR-TOPIC|http://10.99.0.254:8080/a-topic|
            s|s3:https://YOUR-SERVER/YOUR-BUCKET|rest:http://10.99.0.254:8000|" >"$run/node.yaml" || return
        on_pc "$k" node-agent config apply - <"$run/node.yaml" || return
    done
}
alerts() { on_pc 3 node-agent alerts test && grep -i test "$run/alerts"; }
# Plain restic must find what the three settings have saved.
back_up() {
    local k
    for k in 1 3; do
        on_pc "$k" 'timeout 600 node-agent backup now && node-agent backup list' | grep 'complete.*etcd' || return
        RESTIC_PASSWORD=$password restic --no-cache --repo "$run/backups/$(name_of "$k")" dump latest \
            --path /var/lib/cluster-os/backup/settings /var/lib/cluster-os/backup/settings/node.yaml |
            grep -F "$password" || return
    done
}

step at-most-25-steps has_few_steps
step the-image gets_the_image
step the-sticks writes_the_sticks
step the-keys makes_the_keys
step one-file edits_the_file
step the-router start_router
step a-mistake-erases-nothing a_mistake_erases_nothing
step the-surviving-disk-is-kept the_surviving_disk_is_kept
step kubernetes-waits start_kubernetes
step the-pcs-install-themselves installs
step the-pcs-boot-from-their-disks boots_from_the_disks
step three-healthy-nodes are_healthy
step one-cluster-of-k3s run_one_k3s
step the-pcs-stay-installed stay_installed
step copies-appear copies_appear
step the-screens-show-the-age screens_show_the_age
step a-database-runs database_runs
step a-pc-returns a_pc_returns
step the-database-is-copied database_is_copied
step the-last-copy-is-guarded last_copy_is_guarded
step one-command-brings-it-back one_command_brings_it_back
step alerts-and-backups turns_on_alerts_and_backups
step an-alert-arrives alerts
step the-backups-are-there back_up
step a-living-pc-loses-no-row a_living_pc_loses_no_row
summary
