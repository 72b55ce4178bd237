package Cairn::Proxmox::Names;

# Proxmox's names as cairn's, which have no capitals and begin with a letter or digit:
#
#   vm-100-disk-0       vm-100-disk-0
#   vm-100-state-Old    vm-100-state-.old     a capital is a dot and the small letter
#   a.b                 a..b                  a dot is two
#   Old, __base__       0.old, 0__base__      0, where a name would begin with anything else
#
# Proxmox's names begin with no digit, so each name of cairn's has one meaning or none.

use strict;
use warnings;

use base qw(Exporter);

our @EXPORT_OK = qw(from_cairn parse snapshot_from_cairn to_cairn volume);

use constant LONGEST => 63; # characters in a name of cairn's

sub to_cairn {
    my ($name) = @_;

    $name =~ s/([A-Z.])/'.' . lc($1)/ge;
    $name = "0$name" if $name !~ m/^[a-z]/;
    return $name;
}

# The name in Proxmox; undef for what did not come from there.
sub from_cairn {
    my ($name) = @_;

    my $given = $name =~ s/^0//r;
    $given =~ s/\.([a-z.])/uc($1)/ge;
    return to_cairn($given) eq $name ? $given : undef;
}

# A snapshot's name that would be too long is 1, the name in lower case, a dot, and a bit for each
# character, in hexadecimal, that says whether it is a capital. Proxmox's 40 characters become 52.
my sub snapshot_to_cairn {
    my ($name) = @_;

    return to_cairn($name) if length(to_cairn($name)) <= LONGEST;
    return '1' . lc($name) . '.' . unpack('H*', pack('B*', $name =~ s/[^A-Z]/0/gr =~ s/[A-Z]/1/gr));
}

sub snapshot_from_cairn {
    my ($name) = @_;

    my ($given, $hex) = $name =~ m/^1(.+)\.([0-9a-f]+)$/ or return from_cairn($name);
    my @capital = split(//, unpack('B*', pack('H*', $hex)));
    $given =~ s/(.)/shift(@capital) ? uc($1) : $1/ge;
    return snapshot_to_cairn($given) eq $name ? $given : undef;
}

# A disk's name in Proxmox, and a linked clone's with its template's before it, as the list
# that Proxmox wants: (type, name, guest, template's name, template's guest, is one, format).
sub parse {
    my ($volname) = @_;

    if ($volname =~ m!^(?:(base-(\d+)-[^\s/@]+)/)?((vm|base)-(\d+)-[^\s/@]+)$!) {
        return ('images', $3, $5, $1, $2, $4 eq 'base' ? 1 : undef, 'raw');
    }
    die "'$volname' is not a valid disk name: expected a name such as vm-100-disk-0\n";
}

# What a disk, or a snapshot of it, is called in cairn: VOLUME or VOLUME@SNAPSHOT.
sub volume {
    my ($scfg, $volname, $snapname) = @_;

    my $name = ($scfg->{'cairn-prefix'} // '') . to_cairn((parse($volname))[1]);
    $name .= '@' . snapshot_to_cairn($snapname) if length($snapname // '');
    return $name;
}

1;
