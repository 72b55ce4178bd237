package Cairn::Proxmox::Command;

# Runs the cairn command line for a storage, on the cluster that this node's host is part of.

use strict;
use warnings;

use JSON;
use PVE::Tools;

use base qw(Exporter);

our @EXPORT_OK = qw(ask cairn here);

our $program = '/usr/bin/cairn';

# Proxmox locks a storage for a minute while it changes it.
use constant PATIENCE => 50;

use constant RECHECK => 10; # seconds for which a cluster's id is not checked again

my $hosts = {}; # by configuration file

# This node's host: { name, cluster, meta, nbd }.
sub here {
    my ($scfg) = @_;

    my $file = $scfg->{'cairn-config'} // '/etc/cairn/host.toml';
    my @stat = stat($file)
        or die "cannot read $file ($!): every node that uses this storage must be a cairn host\n";
    my $seen = join(' ', @stat[1, 7, 9, 10]); # inode, size, times

    my $host = $hosts->{$file};
    if (!$host || $host->{seen} ne $seen) {
        $host = decode_json(execute(['host', 'here', '--config', $file, '-o', 'json'], timeout => 10));
        $host->{seen} = $seen;
        $hosts->{$file} = $host;
    }
    return $host;
}

# The id of the cluster that this node's host is part of; undef if it has none yet.
sub cluster_id {
    my ($scfg, $timeout) = @_;
    return ask({ %$scfg, 'cairn-cluster' => undef }, ['df', '--quick'], timeout => $timeout || PATIENCE)->{clusterId};
}

# Dies if the storage belongs to another cluster, whose disks have the same names.
my sub check_cluster {
    my ($scfg, $timeout) = @_;

    my $wanted = $scfg->{'cairn-cluster'} or return;
    my $checked = here($scfg)->{checked} //= {};
    return if abs(time() - ($checked->{$wanted} // 0)) < RECHECK;
    my $id = cluster_id($scfg, $timeout) // 'without an id';
    die "this storage belongs to cairn cluster $wanted, but this node is a host of cluster $id: correct the "
        . "node's configuration, or the storage's cairn-cluster if its disks were moved\n"
        if $id ne $wanted;
    $checked->{$wanted} = time();
}

# What a command prints; dies with its sentence.
sub cairn {
    my ($scfg, $args, %param) = @_;

    check_cluster($scfg, $param{timeout});
    my $meta = join(',', here($scfg)->{meta}->@*);
    return execute([@$args, '--meta', $meta], timeout => PATIENCE, %param);
}

# The same for a command that knows JSON.
sub ask {
    my ($scfg, $args, %param) = @_;

    return decode_json(cairn($scfg, [@$args, '-o', 'json'], %param));
}

# Arguments pass no shell, so that any text is good for one: it may have come from a file.
sub execute {
    my ($args, %param) = @_;

    my @cmd = ($program, map { m/\A(.*)\z/s } @$args);
    my ($out, $why) = ('', '');
    local $ENV{HOME} = $ENV{HOME} // '/root'; # Proxmox's daemons have none, and the key is there
    my $status = eval {
        PVE::Tools::run_command(
            \@cmd,
            outfunc => sub { $out .= "$_[0]\n" },
            errfunc => sub { $why = $1 if $_[0] =~ m/^cairn: (.*)/ },
            noerr => 1,
            %param,
        );
    };
    die "cairn did not complete: $@" if $@;
    my $option = $args->[1] eq 'backup' ? 'cairn-backup-unencrypted' : 'cairn-export-unencrypted';
    $why =~ s/--no-encrypt/the storage's option $option/;
    die(($why || "cairn $args->[0] $args->[1] failed") . "\n") if $status;
    return $out;
}

1;
