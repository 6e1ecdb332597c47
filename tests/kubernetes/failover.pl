#!/usr/bin/perl
# `failover.pl ADDRESS` starts 20 HTTP requests a second until it is killed, and `failover.pl ADDRESS NAME` 5 DNS queries
# for NAME. Unlike in requests.pl, a request that hangs does not delay the next ones. For each, it prints its start and
# its end in milliseconds since boot, and `ok` or `lost`.
use strict;
use warnings;
use IO::Socket::INET;

my ($address, $name) = @ARGV;
$SIG{CHLD} = $SIG{PIPE} = 'IGNORE';
$| = 1;

sub now {
    open my $file, '<', '/proc/uptime' or die "unable to read /proc/uptime: $!\n";
    int 1000 * (split ' ', <$file>)[0];
}

sub gets_page {
    my $socket = IO::Socket::INET->new("$address:80") or return;
    print $socket "GET / HTTP/1.0\r\n\r\n";
    join('', <$socket>) =~ m,^HTTP/1.. 200 .*\r\n\r\nweb-,s;
}

# The query asks for an A record, and is not repeated.
sub gets_record {
    my $socket = IO::Socket::INET->new(PeerAddr => "$address:53", Proto => 'udp') or return;
    $socket->send(pack('n6 (C/a)*', 1, 0x100, 1, 0, 0, 0, split /\./, $name) . pack('x n2', 1, 1)) or return;
    defined $socket->recv(my $answer, 512) or return;
    my (undef, $flags, undef, $records) = unpack 'n4', $answer;
    ($flags & 0xf) == 0 && $records > 0;
}

sub is_answered {
    local $SIG{ALRM} = sub { die };
    alarm 2;
    $name ? gets_record() : gets_page();
}

for (my $next = now(); ; $next += $name ? 200 : 50) {
    my $pause = $next - now();
    select undef, undef, undef, $pause / 1000 if $pause > 0;
    next if fork // die "unable to fork: $!\n";
    my $start = now();
    my $result = eval { is_answered() } ? 'ok' : 'lost';
    printf "%d %d %s\n", $start, now(), $result;
    exit;
}
