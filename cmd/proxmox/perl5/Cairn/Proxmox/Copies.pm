package Cairn::Proxmox::Copies;

# Copies to and from other storages: the size in 8 bytes, then every byte.

use strict;
use warnings;

use Cairn::Proxmox::Command qw(ask cairn);
use Cairn::Proxmox::Disks;
use Cairn::Proxmox::Names qw(parse volume);

sub volume_export_formats {
    my ($class, $scfg, $storeid, $volname, $snapshot, $base_snapshot, $with_snapshots) = @_;
    return $with_snapshots || defined($base_snapshot) ? () : ('raw+size');
}

sub volume_import_formats {
    my ($class, $scfg, $storeid, $volname, $snapshot, $base_snapshot, $with_snapshots) = @_;
    return $with_snapshots || defined($base_snapshot) ? () : ('raw+size');
}

my sub raw_only {
    my ($format, $base_snapshot, $with_snapshots) = @_;

    die "cannot transfer as $format: cairn supports only raw+size, without snapshots\n"
        if $format ne 'raw+size' || $with_snapshots || defined($base_snapshot);
}

sub volume_export {
    my ($class, $scfg, $storeid, $fh, $volname, $format, $snapshot, $base_snapshot, $with_snapshots) = @_;

    raw_only($format, $base_snapshot, $with_snapshots);
    my $size = $class->volume_size_info($scfg, $storeid, $volname);
    if (defined($snapshot)) {
        my $info = $class->volume_snapshot_info($scfg, $storeid, $volname)->{$snapshot}
            or die "disk $volname has no snapshot $snapshot\n";
        $size = $info->{'virtual-size'};
    }
    PVE::Storage::Plugin::write_common_header($fh, $size);
    my $name = volume($scfg, $volname, $snapshot);
    my @plain = $scfg->{'cairn-export-unencrypted'} ? '--no-encrypt' : ();
    cairn($scfg, ['volume', 'export', $name, '-', @plain], timeout => undef, output => '>&' . fileno($fh));
    return;
}

sub volume_import {
    my ($class, $scfg, $storeid, $fh, $volname, $format, $snapshot, $base_snapshot, $with_snapshots, $allow_rename) = @_;

    raw_only($format, $base_snapshot, $with_snapshots);
    my (undef, $name, $vmid) = parse($volname);
    if (ask($scfg, ['volume', 'ls', volume($scfg, $name)])->@*) {
        die "disk $name already exists\n" if !$allow_rename;
        $name = $class->find_free_diskname($storeid, $scfg, $vmid);
    }
    my ($size) = PVE::Storage::Plugin::read_common_header($fh);
    my $bytes = Cairn::Proxmox::Disks::whole($size);
    my @copies = $scfg->{'cairn-replicas'} ? ('--replicas', $scfg->{'cairn-replicas'}) : ();
    cairn(
        $scfg,
        ['volume', 'import', volume($scfg, $name), '-', '--format', 'raw', '--size', $bytes, @copies],
        timeout => undef,
        input => '<&' . fileno($fh),
    );
    Cairn::Proxmox::Disks::claim($storeid, $scfg, $name);
    return "$storeid:$name";
}

1;
