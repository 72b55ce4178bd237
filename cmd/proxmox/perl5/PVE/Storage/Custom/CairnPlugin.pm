package PVE::Storage::Custom::CairnPlugin;

# Volumes of cairn as disks of Proxmox VE's guests. Each node is a host of cairn: its gateway
# serves the node's guests over a unix socket, and a volume follows its guest.
#
# Proxmox calls these methods (PVE::Storage::Plugin of its package libpve-storage-perl says
# when). Here are those of the storage itself; the others stand in Cairn::Proxmox.

use strict;
use warnings;

use Cairn::Proxmox::Command qw(ask here);
use Cairn::Proxmox::Names qw(parse volume);
use PVE::Storage::Plugin;

use base qw(
    Cairn::Proxmox::Disks
    Cairn::Proxmox::Use
    Cairn::Proxmox::Snapshots
    Cairn::Proxmox::Copies
    PVE::Storage::Plugin
);

push @PVE::Storage::Plugin::SHARED_STORAGE, 'cairn';

use constant TESTED_API => 15;

# Configuration

sub api {
    my $version = PVE::Storage::APIVER();
    return $version > TESTED_API ? TESTED_API : $version;
}

sub type { return 'cairn' }

sub plugindata {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1, rootdir => 1 }],
        'sensitive-properties' => {},
    };
}

sub properties {
    return {
        'cairn-config' => {
            description => "Path of the cairn host configuration file on each node.",
            type => 'string',
            format => 'pve-storage-path',
            default => '/etc/cairn/host.toml',
        },
        'cairn-cluster' => {
            description => "ID of the cairn cluster that has the disks. It is recorded when the storage is added.",
            type => 'string',
            pattern => '[0-9a-f-]{36}',
        },
        'cairn-prefix' => {
            description => "Prefix for volume names, so that several Proxmox clusters can share one cairn cluster.",
            type => 'string',
            pattern => '[a-z0-9][a-z0-9._-]{0,20}',
        },
        'cairn-replicas' => {
            description => "Number of replicas for new volumes.",
            type => 'integer',
            minimum => 1,
            maximum => 5,
            default => 3,
        },
        'cairn-keep' => {
            description => "How long a removed volume can be undeleted, for example 12h or 7d.",
            type => 'string',
            pattern => '[0-9]+[smhd]?',
            default => '24h',
        },
        'cairn-device' => {
            description => "Attach VM disks as kernel block devices, as for containers.",
            type => 'boolean',
            default => 0,
        },
        'cairn-export-unencrypted' => {
            description => "Allow transfers of encrypted volumes to other storages, which get them unencrypted.",
            type => 'boolean',
            default => 0,
        },
    };
}

sub options {
    return {
        nodes => { optional => 1 },
        disable => { optional => 1 },
        shared => { optional => 1 },
        content => { optional => 1 },
        bwlimit => { optional => 1 },
        'cairn-config' => { optional => 1, fixed => 1 },
        'cairn-cluster' => { optional => 1 },
        'cairn-prefix' => { optional => 1, fixed => 1 },
        'cairn-replicas' => { optional => 1 },
        'cairn-keep' => { optional => 1 },
        'cairn-device' => { optional => 1 },
        'cairn-export-unencrypted' => { optional => 1 },
    };
}

# Proxmox stores what this adds to the configuration.
sub on_add_hook {
    my ($class, $storeid, $scfg, %sensitive) = @_;

    return undef if $scfg->{'cairn-cluster'};
    if (my $id = eval { Cairn::Proxmox::Command::cluster_id($scfg, 10) }) {
        $scfg->{'cairn-cluster'} = $id;
    } else {
        die "cannot tie storage $storeid to a cairn cluster: add it on one of that cluster's hosts, or give --cairn-cluster\n$@";
    }
    return undef;
}

# Names

sub parse_volname {
    my ($class, $volname) = @_;
    return parse($volname);
}

# Storages with the same prefix share one set of names.
sub find_free_diskname {
    my ($class, @args) = @_;

    local $Cairn::Proxmox::Disks::of_all_storages = 1;
    return $class->SUPER::find_free_diskname(@args);
}

sub path {
    my ($class, $scfg, $volname, $storeid, $snapname) = @_;

    my ($vtype, undef, $vmid) = $class->parse_volname($volname);
    my $path = $scfg->{'cairn-device'}
        ? Cairn::Proxmox::Use::device($scfg, $volname, $snapname)
        : 'nbd:unix:' . here($scfg)->{nbd} . ':exportname=' . volume($scfg, $volname, $snapname);
    return wantarray ? ($path, $vmid, $vtype) : $path;
}

sub filesystem_path {
    my ($class, $scfg, $volname, $snapname) = @_;
    return $class->path($scfg, $volname, undef, $snapname);
}

sub qemu_blockdev_options {
    my ($class, $scfg, $storeid, $volname, $machine_version, $options) = @_;

    my $snapname = $options->{'snapshot-name'};
    if ($scfg->{'cairn-device'}) {
        return { driver => 'host_device', filename => Cairn::Proxmox::Use::device($scfg, $volname, $snapname) };
    }
    my $socket = here($scfg)->{nbd};
    return {
        driver => 'nbd',
        server => { type => 'unix', path => "$socket" },
        export => volume($scfg, $volname, $snapname),
        'reconnect-delay' => int(Cairn::Proxmox::Use::RECONNECT),
        'open-timeout' => int(10),
    };
}

# The storage

sub status {
    my ($class, $storeid, $scfg, $cache) = @_;

    my $pool = ask($scfg, ['df', '--quick'], timeout => 8); # of pvestatd's round for all storages
    my $copies = $scfg->{'cairn-replicas'} || $pool->{usualCopies} || 1;
    my ($total, $free) = map { int($_ / $copies) } $pool->@{qw(capacityBytes freeBytes)};
    if (my $space = $pool->{byReplicas}->[$copies - 1]) {
        ($total, $free) = $space->@{qw(effectiveBytes writableBytes)};
    }
    return ($total, $free, $total - $free, 1);
}

sub activate_storage {
    my ($class, $storeid, $scfg, $cache) = @_;

    here($scfg);
    return 1;
}

sub deactivate_storage { return 1 }

sub get_identity {
    my ($class, $scfg, $storeid) = @_;
    return $scfg->{'cairn-cluster'} // here($scfg)->{cluster};
}

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snapname, $running, $opts) = @_;

    my $features = {
        snapshot => { current => 1, snap => 1 },
        clone => { base => 1, snap => 1 },
        template => { current => 1 },
        copy => { base => 1, current => 1, snap => 1 },
        sparseinit => { base => 1, current => 1 },
        rename => { current => 1 },
    };
    my $isBase = ($class->parse_volname($volname))[5];
    return $features->{$feature}->{ $snapname ? 'snap' : $isBase ? 'base' : 'current' };
}

1;
