# One node of a Proxmox cluster: calls methods of the plugin as Proxmox's daemons do, which
# trust nothing that they have read (perl -T).
#
# A line on standard input is {"method", "args"}, and one on standard output {"result"}, a
# list, or {"error"}. An argument {"file", "mode"} is an open file. With {"storages", "backup"}
# the method is that of the storage of this name that makes backups. {"guests"} has the guests'
# configurations, and {"ahead"} the seconds by which the clock is advanced. With
# {"cleanup_after"}, another job ends after each command that has this word. The result of
# on_add_hook is the configuration that Proxmox would store. {"etc"} is the /etc/pve of another cluster.

use strict;
use warnings;

my $ahead;

BEGIN {
    *CORE::GLOBAL::time = sub () { CORE::time() + ($ahead // 0) };
}

use JSON;
use PVE::Storage;
use PVE::Storage::Custom::CairnBackupPlugin;
use PVE::Storage::Custom::CairnPlugin;

BEGIN {
    $ENV{PATH} = '/sbin:/bin:/usr/sbin:/usr/bin';
    delete @ENV{qw(IFS CDPATH ENV BASH_ENV HOME)};
}

my ($program, $monitors) = map { m/\A(.*)\z/s } @ARGV;
$Cairn::Proxmox::Command::program = $program;
{
    no warnings 'once';
    $PVE::QemuServer::Monitor::dir = $monitors;
}
PVE::Tools::file_set_contents("$monitors/pve-root-ca.pem", 'the same on all nodes');
my $plugin = 'PVE::Storage::Custom::CairnPlugin';
my $backups = 'PVE::Storage::Custom::CairnBackupPlugin';
$_->register() for $plugin, $backups;
for my $method (@PVE::BackupProvider::Plugin::Base::methods) {
    die "backups have no $method\n" if !Cairn::Proxmox::Backup->can($method);
}
my $provider;

sub opened {
    my ($arg) = @_;

    my ($file) = $arg->{file} =~ m/\A(.*)\z/s;
    my ($mode) = $arg->{mode} =~ m/\A(<|>|-\|)\z/; # the last one is a pipe, as from another node
    open(my $fh, $mode, ($mode eq '-|' ? 'cat' : ()), $file) or die "$file: $!\n";
    return $fh;
}

sub provider {
    my ($call) = @_;

    my $log = sub { print STDERR "$_[0]: $_[1]" =~ s/\n?\z/\n/r };
    my $scfg = $call->{storages}->{ $call->{backup} };
    return $provider //= $backups->new_backup_provider($scfg, $call->{backup}, $log);
}

$| = 1;
while (my $line = <STDIN>) {
    my $call = decode_json($line);
    my $method = $call->{method};
    $PVE::Storage::config = { ids => $call->{storages} // {} };
    $PVE::QemuConfig::guests = $call->{guests} // {};
    $ahead = $call->{ahead};
    ($Cairn::Proxmox::Owner::shared_dir) = ($call->{etc} // $monitors) =~ m/\A(.*)\z/s;
    undef $provider if $method eq 'job_init'; # each job has its own
    my $out = eval {
        my @args = map { ref($_) eq 'HASH' && $_->{file} ? opened($_) : $_ } $call->{args}->@*;
        my $run = \&PVE::Tools::run_command;
        no warnings qw(once redefine);
        local *PVE::Tools::run_command = sub {
            my $status = $run->(@_);
            if (grep { $_ eq ($call->{cleanup_after} // '') } $_[0]->@*) {
                $backups->new_backup_provider($call->{storages}->{ $call->{backup} }, $call->{backup}, sub { })->job_cleanup();
            }
            return $status;
        };
        my $storage = $call->{storages}->{ $call->{backup} // '' };
        my @result = !$call->{backup} ? $plugin->$method(@args)
            : $method eq 'prune_backups' ? $backups->prune_backups($storage, $call->{backup}, @args)
            : $method eq 'free_image' ? $backups->free_image($call->{backup}, $storage, @args)
            : provider($call)->$method(@args);
        +{ result => $method eq 'on_add_hook' ? [$args[1]] : \@result };
    } // { error => $@ };
    print encode_json($out) . "\n";
}
