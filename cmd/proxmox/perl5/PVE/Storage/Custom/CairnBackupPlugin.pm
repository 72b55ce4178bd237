package PVE::Storage::Custom::CairnBackupPlugin;

# A folder with backups of guests whose disks are in cairn, made of changed blocks alone:
#
#   PATH/dump/vzdump-qemu-100-….vma   a guest's configuration, and which backups its disks have
#   PATH/cairn/                       the disks' backups, as `cairn volume backup` makes them
#   PATH/deleted/VOLUME@BACKUP        an empty file, which says that Proxmox has deleted its archive
#   PATH/unused/VOLUME@BACKUP         an empty file, as old as the finding that no archive names it
#   PATH/dump/.cairn                  an empty file, without which the listing of dump is not trusted
#   PATH/dump-marked                  an empty file, which keeps another dump from getting that mark
#   PATH/lock                         locked by backups together, or by one cleanup
#
# So Proxmox lists, keeps and prunes backups here as in any folder. Cairn::Proxmox::Backup
# makes them, and reads them.

use strict;
use warnings;

use Cairn::Proxmox::Backup;
use PVE::Storage::DirPlugin;

use base qw(PVE::Storage::DirPlugin);

use constant TESTED_API => 15;

sub api {
    my $version = PVE::Storage::APIVER();
    return $version > TESTED_API ? TESTED_API : $version;
}

sub type { return 'cairnbackup' }

sub plugindata {
    return {
        content => [{ backup => 1 }, { backup => 1 }],
        features => { 'backup-provider' => 1 },
        'sensitive-properties' => {},
    };
}

sub properties {
    return {
        'cairn-passphrase-file' => {
            description => "Path, on each node, of the passphrase file for encrypted backups.",
            type => 'string',
            format => 'pve-storage-path',
        },
        'cairn-backup-unencrypted' => {
            description => "Allow restores of encrypted volumes, which decrypt them, and their backups to an unencrypted repository.",
            type => 'boolean',
            default => 0,
        },
    };
}

sub options {
    return {
        path => { fixed => 1 },
        content => { optional => 1 },
        nodes => { optional => 1 },
        shared => { optional => 1 },
        disable => { optional => 1 },
        'prune-backups' => { optional => 1 },
        'max-protected-backups' => { optional => 1 },
        is_mountpoint => { optional => 1 },
        'cairn-passphrase-file' => { optional => 1 },
        'cairn-backup-unencrypted' => { optional => 1 },
    };
}

my sub deleting {
    my ($class, $scfg, $storeid, $delete) = @_;
    return $class->new_backup_provider($scfg, $storeid, sub { warn "$_[1]\n" })->deleting($delete);
}

sub free_image {
    my ($class, $storeid, $scfg, @rest) = @_;
    return deleting($class, $scfg, $storeid, sub { $class->SUPER::free_image($storeid, $scfg, @rest) });
}

sub prune_backups {
    my ($class, $scfg, $storeid, @rest) = @_;
    return deleting($class, $scfg, $storeid, sub { $class->SUPER::prune_backups($scfg, $storeid, @rest) });
}

sub new_backup_provider {
    my ($class, $scfg, $storeid, $log_function) = @_;
    return Cairn::Proxmox::Backup->new($class, $scfg, $storeid, $log_function);
}

1;
