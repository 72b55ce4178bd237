package PVE::QemuServer::Monitor;

# Gives commands to the QEMU of a guest, as Proxmox's does: a connection for each.

use strict;
use warnings;

use IO::Socket::UNIX;
use JSON;

our $dir; # of VMID.qmp; node.pl sets it

sub mon_cmd {
    my ($vmid, $execute, %args) = @_;

    delete @args{qw(timeout noerr)}; # not for QEMU
    my $agent = $execute =~ m/^guest-/;
    ($vmid) = $vmid =~ m/^(\d+)$/; # the API has checked it
    my $sock = IO::Socket::UNIX->new(Peer => "$dir/$vmid.qmp") or die "VM $vmid not running\n";
    my $answer = sub {
        while (my $line = <$sock>) {
            my $m = decode_json($line);
            return $m if $m->{error} && $agent; # an agent's error is its result
            die "VM $vmid qmp command '$execute' failed - $m->{error}->{desc}\n" if $m->{error};
            return $m->{return} if exists $m->{return};
        }
        die "VM $vmid qmp command '$execute' failed - client closed connection\n";
    };
    <$sock>; # greeting
    my $last;
    for my $cmd ({ execute => 'qmp_capabilities' }, { execute => $execute, arguments => \%args }) {
        print $sock encode_json($cmd) . "\n";
        $sock->flush();
        $last = $answer->();
    }
    return $last;
}

1;
