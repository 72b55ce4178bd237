package Cairn::Proxmox::Snapshots;

# Snapshots, templates and their linked clones.

use strict;
use warnings;

use Cairn::Proxmox::Command qw(ask cairn);
use Cairn::Proxmox::Disks;
use Cairn::Proxmox::Names qw(parse snapshot_from_cairn volume);

use constant BASE => '__base__'; # the snapshot that a template's clones begin with

sub volume_qemu_snapshot_method { return 'storage' }

sub volume_snapshot_needs_fsfreeze { return 1 }

sub volume_snapshot {
    my ($class, $scfg, $storeid, $volname, $snap) = @_;

    my ($name, $as) = split(/@/, volume($scfg, $volname, $snap));
    cairn($scfg, ['volume', 'snapshot', 'create', $name, '--name', $as]);
    return undef;
}

sub volume_snapshot_info {
    my ($class, $scfg, $storeid, $volname) = @_;

    my $info = {};
    for my $s (ask($scfg, ['volume', 'snapshot', 'ls', volume($scfg, $volname)])->@*) {
        my $snap = snapshot_from_cairn($s->{name}) // next;
        $info->{$snap} = {
            id => "$s->{layer}",
            timestamp => Cairn::Proxmox::Disks::seconds($s->{created}),
            'virtual-size' => $s->{sizeBytes},
        };
    }
    return $info;
}

sub volume_rollback_is_possible {
    my ($class, $scfg, $storeid, $volname, $snap, $blockers) = @_;

    my $info = $class->volume_snapshot_info($scfg, $storeid, $volname);
    die "disk $volname has no snapshot $snap\n" if !$info->{$snap};
    return 1;
}

sub volume_snapshot_rollback {
    my ($class, $scfg, $storeid, $volname, $snap) = @_;

    $class->unmap_volume($storeid, $scfg, $volname);
    cairn($scfg, ['volume', 'detach', volume($scfg, $volname)]);
    cairn($scfg, ['volume', 'rollback', volume($scfg, $volname, $snap)]);
    return undef;
}

sub volume_snapshot_delete {
    my ($class, $scfg, $storeid, $volname, $snap, $running) = @_;

    return undef if !$class->volume_snapshot_info($scfg, $storeid, $volname)->{$snap};
    $class->deactivate_volume($storeid, $scfg, $volname, $snap);
    cairn($scfg, ['volume', 'snapshot', 'rm', volume($scfg, $volname, $snap)], timeout => 3600);
    return undef;
}

sub rename_snapshot {
    my ($class) = @_;
    die "cairn snapshots cannot be renamed\n";
}

sub create_base {
    my ($class, $storeid, $scfg, $volname) = @_;

    my (undef, $name, undef, $base, undef, $isBase) = parse($volname);
    die "$volname is already a template disk\n" if $isBase;

    my $template = $name =~ s/^vm-/base-/r;
    # An interrupted call may have renamed the disk, or left a snapshot that is out of date by now.
    my %exists = map { $_->{name} => 1 } ask($scfg, ['volume', 'ls', map { volume($scfg, $_) } $name, $template])->@*;
    if ($exists{ volume($scfg, $name) } || !$exists{ volume($scfg, $template) }) {
        $class->deactivate_volume($storeid, $scfg, $volname);
        $class->volume_snapshot_delete($scfg, $storeid, $volname, BASE);
        $class->volume_snapshot($scfg, $storeid, $volname, BASE);
        eval { $class->rename_volume($scfg, $storeid, $volname, undef, $template) };
        if (my $err = $@) {
            eval { $class->volume_snapshot_delete($scfg, $storeid, $volname, BASE) };
            warn $@ if $@;
            die $err;
        }
    } elsif (!$class->volume_snapshot_info($scfg, $storeid, $template)->{ +BASE }) {
        $class->volume_snapshot($scfg, $storeid, $template, BASE);
    }
    return ($base ? "$base/" : '') . $template;
}

sub clone_image {
    my ($class, $scfg, $storeid, $volname, $vmid, $snap) = @_;

    my (undef, $name, undef, undef, undef, $isBase) = parse($volname);
    die "$volname is not a template disk: specify one of its snapshots to clone\n" if !$isBase && !length($snap // '');

    my $clone = $class->find_free_diskname($storeid, $scfg, $vmid);
    my $from = volume($scfg, $volname, length($snap // '') ? $snap : BASE);
    cairn($scfg, ['volume', 'clone', $from, volume($scfg, $clone)]);
    Cairn::Proxmox::Disks::claim($storeid, $scfg, $clone);
    return $isBase ? "$name/$clone" : $clone;
}

1;
