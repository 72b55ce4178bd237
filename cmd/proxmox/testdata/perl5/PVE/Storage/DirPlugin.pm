package PVE::Storage::DirPlugin;

# A folder as a storage. Proxmox lists, keeps and prunes the backups in its folder dump.

use strict;
use warnings;

use base qw(PVE::Storage::Plugin);

sub free_image {
    my ($class, $storeid, $scfg, $volname) = @_;

    my ($file) = ("$scfg->{path}/dump/" . ($volname =~ s!^backup/!!r)) =~ m/\A(.*)\z/s;
    unlink($file) or die "$file: $!\n";
    return undef;
}

# Here $keep is the one backup that the retention no longer covers.
sub prune_backups {
    my ($class, $scfg, $storeid, $keep) = @_;

    free_image($class, $storeid, $scfg, $keep);
    return [{ volid => "$storeid:$keep", mark => 'remove' }];
}

1;
