package Cairn::Proxmox::Disks;

# Disks of guests: made, listed, grown, renamed and removed.

use strict;
use warnings;

use Digest::SHA qw(sha256_hex);
use POSIX qw(ceil);
use Time::Local qw(timegm);

use Cairn::Proxmox::Command qw(ask cairn here);
use Cairn::Proxmox::Grow;
use Cairn::Proxmox::Names qw(from_cairn parse volume);
use Cairn::Proxmox::Owner;
use Cairn::Proxmox::Use;

use constant BLOCK => 4096;
use constant STORAGE_TAG => 'pve-storage'; # of a volume: the storage that created it

our $of_all_storages; # makes list_images include the disks of storages that share these names

# The other storage that a volume belongs to, if any. Volumes without the tag, as earlier versions
# created them, and those of a storage that was removed belong to every storage with their prefix.
my sub other_storage {
    my ($storeid, $scfg, $v) = @_;

    my $id = ($v->{tags} // {})->{ +STORAGE_TAG } // $storeid;
    return undef if $id eq $storeid;
    my $other = PVE::Storage::config()->{ids}->{$id};
    return undef if !$other || $other->{type} ne 'cairn';
    return ($other->{'cairn-prefix'} // '') eq ($scfg->{'cairn-prefix'} // '') ? $id : undef;
}

# The other storages that list a volume too, because its tag names none of those with its prefix.
my sub also_listed_by {
    my ($storeid, $scfg, $v) = @_;

    return () if (($v->{tags} // {})->{ +STORAGE_TAG } // '') eq $storeid;
    return grep { other_storage($storeid, $scfg, { tags => { STORAGE_TAG() => $_ } }) } sort keys PVE::Storage::config()->{ids}->%*;
}

# Tags a clone or an import. The disk is usable without the tag.
sub claim {
    my ($storeid, $scfg, $volname) = @_;

    eval { cairn($scfg, ['volume', 'set', volume($scfg, $volname), '--tag', STORAGE_TAG . "=$storeid", Cairn::Proxmox::Owner::tag()]) };
    warn "cannot record that disk $volname belongs to storage $storeid: $@" if $@;
}

# A size in bytes as whole blocks, which volumes have.
sub whole {
    my ($bytes) = @_;
    return ceil($bytes / BLOCK) * BLOCK;
}

sub seconds {
    my ($time) = @_; # RFC 3339, in UTC

    return undef if ($time // '') !~ m/^(\d{4})-(\d\d)-(\d\d)T(\d\d):(\d\d):(\d\d)/;
    return timegm($6, $5, $4, $3, $2 - 1, $1);
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist, $cache) = @_;

    my $prefix = $scfg->{'cairn-prefix'} // '';
    my $volumes = $cache->{"cairn-$storeid"} //= ask($scfg, ['volume', 'ls']);
    my $names = {}; # by cairn's number
    for my $v (@$volumes) {
        next if $v->{name} !~ m/^\Q$prefix\E(.+)$/;
        my $name = from_cairn($1) // next;
        $names->{ $v->{id} } = $name if eval { parse($name) };
    }
    my $found = [];
    for my $v (@$volumes) {
        my $name = $names->{ $v->{id} } // next;
        next if !$of_all_storages && (other_storage($storeid, $scfg, $v) || Cairn::Proxmox::Owner::is_foreign($v));
        my $origin = $names->{ ($v->{origin} // {})->{volumeId} // '' };
        my $parent = $origin && $origin =~ m/^base-/ ? $origin : undef;
        my $volid = "$storeid:" . ($parent ? "$parent/" : '') . $name;
        my $owner = (parse($name))[2];
        next if $vollist ? !grep { $_ eq $volid } @$vollist : defined($vmid) && $owner ne $vmid;
        push @$found, {
            volid => $volid,
            name => $name,
            vmid => $owner,
            size => $v->{sizeBytes},
            used => $v->{allocatedBytes},
            format => 'raw',
            parent => $parent,
            ctime => seconds($v->{created}),
        };
    }
    return $found;
}

sub alloc_image {
    my ($class, $storeid, $scfg, $vmid, $fmt, $name, $size) = @_;

    die "cairn supports only the disk format raw, not $fmt\n" if $fmt && $fmt ne 'raw';
    die "'$name' is not a valid disk name for guest $vmid: it must begin with vm-$vmid-\n"
        if $name && $name !~ m/^vm-$vmid-/;
    $name ||= $class->find_free_diskname($storeid, $scfg, $vmid);
    # A snapshot's memory is named after the snapshot. Proxmox records the name that is returned.
    $name = "vm-$vmid-state-" . substr(sha256_hex($name), 0, 16)
        if $name =~ m/^vm-$vmid-state-/ && length(volume($scfg, $name)) > Cairn::Proxmox::Names::LONGEST;

    my $bytes = whole($size * 1024); # it is given in KiB
    my @copies = $scfg->{'cairn-replicas'} ? ('--replicas', $scfg->{'cairn-replicas'}) : ();
    cairn($scfg, ['volume', 'create', volume($scfg, $name), '--size', $bytes, @copies, '--tag', STORAGE_TAG . "=$storeid", Cairn::Proxmox::Owner::tag()]);
    return $name;
}

sub free_image {
    my ($class, $storeid, $scfg, $volname, $isBase, $format) = @_;

    my $name = volume($scfg, $volname);
    my ($v) = ask($scfg, ['volume', 'ls', $name])->@*;
    return undef if !$v;
    Cairn::Proxmox::Owner::refuse_foreign($v);
    if (my $other = other_storage($storeid, $scfg, $v)) {
        die "disk $volname belongs to storage $other and may be in use: remove it there, as $other:$volname\n";
    }
    if (my ($other) = also_listed_by($storeid, $scfg, $v)) {
        die "storage $other lists disk $volname too, and may use it there: if it belongs to $storeid, "
            . "run `cairn volume set $name --tag ${\STORAGE_TAG}=$storeid` first\n";
    }

    $class->unmap_volume($storeid, $scfg, $volname);
    eval { cairn($scfg, ['volume', 'detach', $name]) };
    if (my $err = $@) { # if it could only not fence a lost host, the removal does that
        die $err if ask($scfg, ['volume', 'show', $name])->{attachedOn};
    }
    my @keep = $v->{origin} ? '--now' : ('--keep', $scfg->{'cairn-keep'} // '24h'); # a clone would keep its template too
    @keep = ('--now') if $volname =~ m/^vm-\d+-fleece-\d+$/; # scratch space of a backup
    cairn($scfg, ['volume', 'rm', $name, @keep]);
    return undef;
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname, $timeout) = @_;

    my $name = volume($scfg, $volname);
    my ($v) = ask($scfg, ['volume', 'ls', $name], timeout => $timeout || 10)->@*;
    die "volume $name does not exist in cairn\n" if !$v;
    my $parent = (parse($volname))[3];
    return wantarray
        ? ($v->{sizeBytes}, 'raw', $v->{allocatedBytes}, $parent, seconds($v->{created}))
        : $v->{sizeBytes};
}

sub volume_resize {
    my ($class, $scfg, $storeid, $volname, $size, $running, $snapname) = @_;

    die "cairn snapshots cannot be resized\n" if $snapname;
    my $name = volume($scfg, $volname);
    my $bytes = whole($size);
    my $now = $class->volume_size_info($scfg, $storeid, $volname);
    die "cannot shrink disk $volname from $now bytes: Proxmox only supports growing a disk\n" if $bytes < $now;

    cairn($scfg, ['volume', 'resize', $name, '--size', $bytes]) if $bytes > $now;
    Cairn::Proxmox::Use::await_size(Cairn::Proxmox::Use::device($scfg, $volname), $bytes);
    if ($running && !$scfg->{'cairn-device'}) {
        my $vmid = (parse($volname))[2];
        Cairn::Proxmox::Grow::reopen($vmid, here($scfg)->{nbd}, $name, Cairn::Proxmox::Use::RECONNECT);
    }
    return undef;
}

sub rename_volume {
    my ($class, $scfg, $storeid, $source, $target_vmid, $target) = @_;

    my (undef, undef, undef, $base) = parse($source);
    $target ||= $class->find_free_diskname($storeid, $scfg, $target_vmid);
    $class->deactivate_volume($storeid, $scfg, $source);
    cairn($scfg, ['volume', 'rename', volume($scfg, $source), volume($scfg, $target)]);
    return "$storeid:" . ($base ? "$base/" : '') . $target;
}

1;
