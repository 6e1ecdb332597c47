# A node whose k3s does not join, and whose clock is three hours behind the server's, names the clock. The nodes share
# the host's clock, so a script answers for the server's, and a firewall rule keeps k3s from joining.
# shellcheck shell=bash disable=SC2154

# Answers requests for the time on node1, three hours ahead. cluster/clocks.rs has the format.
answer_ahead() {
    # shellcheck disable=SC2016 # the variables are perl's
    exec nsenter --target "$(pid1 1)" --net perl -MIO::Socket::INET -e '
        $socket = IO::Socket::INET->new(Proto => "udp", LocalPort => 7123) or die "unable to bind: $!\n";
        while (defined $socket->recv($request, 64)) {
            $socket->send(pack "a4 a8 Q> C C", "CLK!", substr($request, 4), (time + 3 * 3600) * 1000, 1, 1);
        }'
}

too_far='unable to join the k3s cluster: the clock of this node is 3 h behind that of the server node1'
status_names_the_clock() { on 3 node-agent status | grep "^wrong  *$too_far"; }

# A failed step only sets `status`, so that the firewall rule and the answering script are still removed.
node_names_the_clock() {
    local rule=(OUTPUT -p tcp --dport 9345 -j REJECT) answerer status=0
    on 1 initctl stop node-agent --wait=120 || return
    on 3 iptables -w -I "${rule[@]}" || return
    answer_ahead &
    answerer=$!

    # At rest node-agent looks at k3s only once an hour.
    on 3 initctl restart node-agent &&
        on 3 systemctl restart --no-block k3s || status=1
    eventually "$generous" status_names_the_clock || because "the status is: $(on 3 node-agent status)" || status=1
    within "$generous" grep -F "warning: $too_far" "$LAB_STATE/node3/log/node-agent.log" ||
        because "the log does not say it" || status=1

    on 3 iptables -w -D "${rule[@]}" &&
        within "$generous" unit_is 3 k3s up ||
        because "k3s is not back" || status=1
    ! status_names_the_clock || because "a node that has joined still says it" || status=1

    end_jobs "$answerer"
    on 1 initctl start node-agent && return "$status"
}

check a-node-names-its-clock node_names_the_clock
