# Checks that a change in a machine's shell lasts, or says what to type instead. The caller has sourced machines.sh, and
# root logs in with the key $run/openssh-key.
# shellcheck shell=bash disable=SC2154

ssh_options=(-F none -o BatchMode=yes -o IdentityAgent=none -o IdentitiesOnly=yes -o UserKnownHostsFile=/dev/null
    -o StrictHostKeyChecking=no)
# `with_key FILE ARGUMENT...` runs OpenSSH's client with the key $run/FILE.
with_key() { (as_router timeout 300 ssh "${ssh_options[@]}" -i "$run/$1" root@10.99.0.1 "${@:2}" 2>&1); }

is_key_stored() { [[ $(inside applianced config read node.yaml) == *copied-second* ]]; }
# `copy_id FILE` makes the key $run/FILE, and runs ssh-copy-id for it.
copy_id() {
    mkdir -p "$run/.ssh" || return
    ssh-keygen -q -t ed25519 -N '' -C "copied-$1" -f "$run/$1" || return
    (HOME=$run as_router ssh-copy-id -f -i "$run/$1.pub" "${ssh_options[@]}" -o "IdentityFile=$run/openssh-key" root@10.99.0.1 2>&1)
}
copies_key() {
    copy_id second || return
    with_key second 'echo kept >notes' </dev/null || return
    inside test -s /var/kept/root/notes || return
    is_key_stored || because "node.yaml lacks the key: $(inside node-agent status)"
}

has_no_edit() { ! status_has 'a reboot forgets'; }
warns_of_edits() {
    local said copy=/etc/cluster-os/node.yaml unit=/etc/cluster-os/units.d/edit.toml
    within "$generous" has_no_edit || because "it warns without an edit: $(inside node-agent status)" || return
    mkfifo "$run/typed" || return
    # The input stays open, because its end would hang up the terminal.
    said=$(
        exec <>"$run/typed"
        printf '%s\n' passwd "cp $copy /run/copy; echo 'networking: {hosts: false}' >>$copy; : >$unit" exit >&0
        with_key openssh-key -tt
    )
    has "$said" 'A reboot keeps /var, /root' 'set login.password_hash' "node-agent config apply $copy" "cp '$unit' /media/units.d/" &&
        has "$(inside initctl reload)" "a reboot forgets the edit of $unit" &&
        # The manual promises that a node notices a changed file within a minute.
        within 120 status_has "a reboot forgets the edit of $copy" || return
    said=$(with_key openssh-key ': >/etc/cluster-os/other; exit 7' </dev/null || echo "exit $?")
    has "$said" 'a reboot forgets' /etc/cluster-os/other 'exit 7' || return
    # One session does not use up the warning of another.
    has "$(with_key openssh-key true </dev/null)" /etc/cluster-os/other || return
    ! said=$(copy_id unkept) &&
        has "$said" 'unable to keep the key' ||
        because "ssh-copy-id pretends: $said" || return
    inside sh -c "sed -i /copied-unkept/d /root/.ssh/authorized_keys; cp /run/copy $copy; rm $unit /etc/cluster-os/other" &&
        within 120 has_no_edit
}
