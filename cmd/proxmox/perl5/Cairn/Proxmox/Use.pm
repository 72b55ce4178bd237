package Cairn::Proxmox::Use;

# Use of a disk on this node. Nobody says whether a guest starts here or comes from another
# node. So a volume that is in use elsewhere is armed: it can be read, and comes with the
# first write.

use strict;
use warnings;

use Fcntl qw(SEEK_END);
use Time::HiRes qw(sleep);

use Cairn::Proxmox::Command qw(ask cairn here);
use Cairn::Proxmox::Names qw(volume);
use Cairn::Proxmox::Owner;

use constant RECONNECT => 600; # seconds that a guest waits for its gateway, without an error

my sub attach {
    my ($scfg, $volname, $snapname, @more) = @_;

    Cairn::Proxmox::Owner::take($scfg, $volname);
    my @armed = length($snapname // '') ? () : ('--armed');
    my $name = volume($scfg, $volname, $snapname);
    return ask($scfg, ['volume', 'attach', $name, '--host', here($scfg)->{name}, @armed, @more]);
}

sub activate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname, $cache, $hints) = @_;

    attach($scfg, $volname, $snapname, $scfg->{'cairn-device'} ? '--host-device' : ());
    return 1;
}

sub deactivate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname, $cache) = @_;

    cairn($scfg, ['volume', 'detach', volume($scfg, $volname, $snapname), '--host', here($scfg)->{name}]);
    return 1;
}

# Containers, and some helpers of VMs, need a block device.

sub map_volume {
    my ($class, $storeid, $scfg, $volname, $snapname, $hints) = @_;

    return device($scfg, $volname, $snapname) if -b device($scfg, $volname, $snapname);
    return attach($scfg, $volname, $snapname, '--host-device')->{device};
}

sub unmap_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;

    $class->deactivate_volume($storeid, $scfg, $volname, $snapname)
        if -b device($scfg, $volname, $snapname);
    return 1;
}

# Waits until the kernel has seen that a volume has grown, if it is a device here: what comes
# next grows the file system to what it finds.
sub await_size {
    my ($device, $bytes) = @_;

    for (1 .. 100) {
        open(my $fh, '<', $device) or return;
        return if sysseek($fh, 0, SEEK_END) >= $bytes;
        sleep(0.1);
    }
    die "$device has not grown to $bytes bytes within 10 seconds\n";
}

sub device {
    my ($scfg, $volname, $snapname) = @_;
    return '/dev/cairn/' . volume($scfg, $volname, $snapname);
}

1;
