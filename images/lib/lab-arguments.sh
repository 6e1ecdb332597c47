# Reads the command line of both labs, images/lab.sh and images/containers.sh. The caller defines $repo.
# shellcheck shell=bash disable=SC2034,SC2154

usage() {
    sed -n '5,/^#$/s/^# \{0,1\}//p' "$repo/images/lab.sh" >&2
    exit 64
}

# `misuse TEXT` exits with an error about the command line.
misuse() {
    printf 'lab: error: unable to read the command line: %s; these are the commands:\n' "$1" >&2
    usage
}

# `read_arguments ARGUMENT...` sets $command, $operands, and a variable for each option. An option may stand before or
# after the command. All that follows `exec NODE` is the node's.
read_arguments() {
    command='' operands=() k3s='' internet='' purge='' follow=''
    while [ $# -gt 0 ]; do
        if [ "$command" = exec ] && [ "${#operands[@]}" = 1 ]; then
            operands+=("$@")
            break
        fi

        case $1 in
        # A script may pass an empty variable.
        '') ;;
        --docker) docker=yes ;;
        --internet) internet=yes ;;
        --purge) purge=yes ;;
        -f | --follow) follow=yes ;;
        --k3s)
            [[ ${2:--} != -* ]] || misuse "--k3s needs a file, a version or 'stable'"
            k3s=$2
            shift
            ;;
        -h | --help) usage ;;
        -*)
            # Docker's lab passes an option of `docker logs` on, such as --timestamps. `status` ignores its arguments.
            [[ $command =~ ^(logs|status|kubeconfig)$ ]] || misuse "there is no option $1"
            operands+=("$1")
            ;;
        *) if [ -z "$command" ]; then command=$1; else operands+=("$1"); fi ;;
        esac
        shift
    done

    case $command/${#operands[@]} in
    /0 | help/*) usage ;;
    up/[01] | down/0 | status/* | kubeconfig/* | start/1 | stop/1) ;;
    logs/0 | start/* | stop/*) misuse "$command takes one node, such as node2" ;;
    exec/[01]) misuse "exec takes a node and a command" ;;
    logs/* | exec/*) ;;
    up/* | down/*) misuse "$command does not take '${operands[-1]}'" ;;
    *) misuse "there is no command \"$command\"" ;;
    esac
    [ -z "$purge" ] || [ "$command" = down ] || misuse "only down takes --purge"
    [ -z "$k3s" ] || [ "$command" != start ] || printf 'lab: warning: start ignores --k3s; only up applies it\n' >&2
}
