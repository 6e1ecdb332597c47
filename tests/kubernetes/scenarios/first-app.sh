# The commands of the first guide list the nodes, and run an app that each server then answers for. The nodes pull no image,
# so the bed's busybox takes the place of nginx.
#
# Bed: BED_SERVERS=3 BED_ADDONS=1
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"

# `on_node1 PART` runs the next command of the guide that has PART, without SSH.
on_node1() {
    take "$1" || return
    typed=${typed//ssh root@192.168.1.32/$repo/images/lab.sh exec 1}
    typed=${typed/--image=nginx/--image=bed.invalid/busybox:1 -- sh -c \'echo Welcome >/tmp/index.html; exec httpd -f -h /tmp\'}
    attempt env
}

lists_the_nodes() {
    read_guide three-pcs 'Check the cluster' || return
    on_node1 'kubectl get nodes' || return
    [ "$(grep -c ' Ready ' <<<"$printed")" = 4 ]
}

starts_the_app() { read_guide three-pcs 'Run an app' && on_node1 'create deployment'; }

# The request comes from the network namespace of node4, which has no way out of the bed.
each_server_answers() {
    local k command
    take curl || return
    command=${typed/curl/curl --silent --noproxy \'*\'} || return
    for k in 1 2 3; do
        typed=${command/192.168.1.32/${LAB_NET%.*}.1$k}
        eventually "$generous" attempt nsenter --target "$(pid1 4)" --net || return
        [ "$printed" = Welcome ] || return
    done
    nothing_remains || return
    kube delete ingress/web || return
    web_down web
}

check first-app-lists-the-nodes lists_the_nodes
check first-app-starts starts_the_app
check first-app-answers-on-each-server each_server_answers
