package Cairn::Proxmox::Owner;

# Keeps apart the disks of Proxmox clusters that use one cairn cluster with the same prefix. Their
# guest IDs, and so their disks' names, overlap. A tag of each volume names its Proxmox cluster.

use strict;
use warnings;

use Digest::SHA qw(sha256_hex);
use PVE::Tools;

use Cairn::Proxmox::Command qw(ask cairn);
use Cairn::Proxmox::Names qw(volume);

use constant TAG => 'pve-cluster';

our $shared_dir = '/etc/pve';

# This cluster's ID. It is derived from the certificate authority, so that nodes which ask at the same
# time agree, and is then stored, so that a new authority does not change it.
my sub id {
    my $file = "$shared_dir/cairn-id";
    return $1 if -e $file && PVE::Tools::file_get_contents($file) =~ m/\A(\w+)$/;
    my $id = substr(sha256_hex(PVE::Tools::file_get_contents("$shared_dir/pve-root-ca.pem")), 0, 16);
    eval { PVE::Tools::file_set_contents($file, "$id\n") }; # without a quorum, a later call stores it
    return $id;
}

# The arguments that give a volume to this cluster.
sub tag { return ('--tag', TAG . '=' . id()) }

my sub owner { return ($_[0]->{tags} // {})->{ +TAG } }

sub is_foreign {
    my ($v) = @_;
    return defined(owner($v)) && owner($v) ne id();
}

sub refuse_foreign {
    my ($v) = @_;

    die "volume $v->{name} belongs to another Proxmox cluster: give each cluster its own cairn-prefix, or, if the disk "
        . "has moved to this one, run `cairn volume set $v->{name} ${\join(' ', tag())}`\n"
        if is_foreign($v);
}

# Precedes the use of a disk. One without the tag goes to the first cluster that uses it.
sub take {
    my ($scfg, $volname) = @_;

    my ($v) = ask($scfg, ['volume', 'ls', volume($scfg, $volname)])->@* or return;
    refuse_foreign($v);
    cairn($scfg, ['volume', 'set', $v->{name}, tag()]) if !defined(owner($v));
}

1;
