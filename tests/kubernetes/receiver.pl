#!/usr/bin/perl
# Takes alerts on port 8080, and prints each post as one line. Each line of a post begins with " | ".
use strict;
use warnings;
use IO::Socket::INET;

$| = 1;
$SIG{PIPE} = 'IGNORE';
my $server = IO::Socket::INET->new(LocalPort => 8080, Listen => 9, ReuseAddr => 1) or die "unable to listen: $@\n";

while (my $peer = $server->accept) {
    my $length = 0;
    while (<$peer>) {
        $length = $1 if /^content-length: *(\d+)/i;
        last if /^\r?$/;
    }
    read $peer, my $body, $length;

    print join(' | ', scalar(gmtime), split /\n/, $body), "\n";
    print $peer "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    close $peer;
}
