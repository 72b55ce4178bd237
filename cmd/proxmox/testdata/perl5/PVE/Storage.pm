package PVE::Storage;

# What a plugin sees of Proxmox's storage layer. $version stands for the installed one.

use strict;
use warnings;

our $version = 15;

sub APIVER { return $version }

our $config; # storage.cfg; node.pl sets it

sub config { return $config }

sub storage_config {
    my ($cfg, $storeid) = @_;
    return $cfg->{ids}->{$storeid} // die "storage '$storeid' does not exist\n";
}

# What a plugin may say of a block device; all else is dropped with a warning.
our $blockdev = {
    nbd => [qw(server export reconnect-delay open-timeout)],
    host_device => [qw(filename)],
};

# The guests' configurations. A guest that node.pl has not described has one disk.
package PVE::QemuConfig;

$INC{'PVE/QemuConfig.pm'} = __FILE__;

our $guests = {};

sub load_config {
    my ($class, $vmid) = @_;
    return $guests->{$vmid} // { scsi0 => "cairn:vm-$vmid-disk-0" };
}

1;
