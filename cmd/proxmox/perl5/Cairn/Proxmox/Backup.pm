package Cairn::Proxmox::Backup;

# Makes and reads the backups of a CairnBackupPlugin. vzdump calls these methods; Proxmox's
# PVE::BackupProvider::Plugin::Base says when. What it offers of a disk's data is not used:
# cairn knows by itself what has changed, also after the guest was off.

use strict;
use warnings;

use Fcntl qw(:flock);
use JSON;
use List::Util qw(max);
use POSIX qw(strftime);
use PVE::Storage;
use PVE::Tools;
use Sys::Hostname qw(hostname);

use Cairn::Proxmox::Command;
use Cairn::Proxmox::Names;

use base qw(PVE::BackupProvider::Plugin::Base);

use constant ORPHANED => 2 * 86400; # seconds for which no archive may name a backup before it is removed
use constant ABANDONED => 7 * 86400; # seconds after which the image of another node's restore is removed
use constant LARGEST_ARCHIVE => 1 << 20; # bytes; a larger file is an ordinary vzdump archive
use constant DUMP_MARK => '.cairn';
use constant LOWEST_RATE => 1 << 20; # bytes per second; cairn refuses a lower limit

sub new {
    my ($class, $plugin, $scfg, $storeid, $log) = @_;
    return bless { scfg => $scfg, log => $log }, $class;
}

sub provider_name { return 'cairn' }

# A command on the repository of this storage. No cluster is needed, but for a backup.
my sub repo {
    my ($self, $command, @rest) = @_;

    my $file = $self->{scfg}->{'cairn-passphrase-file'};
    my @pass = $file ? ('--passphrase-file', $file) : ();
    my @plain = $self->{scfg}->{'cairn-backup-unencrypted'} && $command =~ m/^(?:create|export)$/ ? '--no-encrypt' : ();
    return ['volume', 'backup', $command, @rest, @pass, @plain];
}

# A file of this storage. Its name may have come from one, and is trusted all the same.
my sub at {
    my ($self, $name) = @_;

    my ($file) = "$self->{scfg}->{path}/$name" =~ m/\A(.*)\z/s;
    return $file;
}

my sub repository { return at($_[0], 'cairn') }

# What stands in a backup's file.
my sub archive {
    my ($self, $volname) = @_;

    my ($name) = $volname =~ m!^backup/([^/]+)$! or die "'$volname' is not a valid backup name\n";
    return decode_json(PVE::Tools::file_get_contents(at($self, "dump/$name")));
}

# The names in a directory of this storage. Unlike glob, it dies rather than leave any out.
my sub entries {
    my ($self, $name) = @_;

    my $dir = at($self, $name);
    opendir(my $dh, $dir) or die "cannot list $dir: $!\n";
    my @names;
    while (1) {
        local $! = 0;
        my $entry = readdir($dh);
        die "cannot list $dir: $!\n" if !defined($entry) && $!;
        return @names if !defined($entry);
        push @names, $entry if $entry !~ m/\A\.\.?\z/;
    }
}

# The backups in the repository, of one volume or of all. Damaged ones are left to the administrator.
my sub backups {
    my ($self, @volume) = @_;

    return () if !-d repository($self);
    my $list = decode_json(Cairn::Proxmox::Command::execute(repo($self, 'ls', repository($self), @volume, '-o', 'json')));
    return map { +{ %$_, name => "$_->{volume}\@$_->{id}" } } grep { !$_->{damaged} } @$list;
}

# Returns a handle that holds the lock which keeps backups and the cleanup apart. On a file
# system without locks, backups go on and the cleanup fails.
my sub take_lock {
    my ($self, $mode) = @_;

    my $file = at($self, 'lock');
    open(my $fh, '+>>', $file) or die "cannot open $file: $!\n";
    return $fh if flock($fh, $mode);
    return undef if $mode == LOCK_SH && ($!{ENOLCK} || $!{ENOSYS} || $!{EOPNOTSUPP});
    die $!{EWOULDBLOCK} ? "another job is running\n" : "cannot lock $file: $!\n";
}

# Marks the directory dump, once in the life of a storage, so that a mount point or a directory that
# Proxmox has recreated is not taken for it. An empty one beside existing backups is not marked.
my sub mark_dump {
    my ($self) = @_;

    return if grep { $_ eq 'dump-marked' } entries($self, '.');
    my $genuine = grep({ m/\.vma\z/ } entries($self, 'dump')) || !grep { $_->{complete} } backups($self);
    for my $file (map { at($self, $_) } $genuine ? 'dump/' . DUMP_MARK : (), 'dump-marked') {
        open(my $fh, '>>', $file) or die "cannot create $file: $!\n";
    }
}

# The backups that the archives name. Dies unless it has read every file that may be an archive.
my sub referenced {
    my ($self) = @_;

    my @names = entries($self, 'dump');
    my $mark = at($self, 'dump/' . DUMP_MARK);
    die "$mark is missing, so its directory may be unmounted or replaced: bring that back, or create the file "
        . "if the directory lists every backup that you want to keep\n"
        if !grep { $_ eq DUMP_MARK } @names;
    my $used = {};
    for my $name (grep { m/\.vma\z/ } @names) {
        my $file = at($self, "dump/$name");
        next if -d $file;
        die "$file is not a readable file\n" if !-f _;
        open(my $fh, '<', $file) or die "cannot read $file: $!\n";
        defined(read($fh, my $magic, 4)) or die "cannot read $file: $!\n";
        next if $magic eq "VMA\0"; # an ordinary vzdump archive
        my $disks = eval { archive($self, "backup/$name")->{disks} };
        die "$file is damaged or is no cairn backup: move it out of the directory\n" if ref($disks) ne 'HASH';
        $used->{ $_->{backup} } = 1 for values %$disks;
    }
    return $used;
}

# Returns those of the names that have been unused for ORPHANED, so that no single listing decides.
# An empty file, which also fits on a full disk, records since when.
my sub long_unused {
    my ($self, @names) = @_;

    my %unused = map { $_ => 1 } @names;
    mkdir(at($self, 'unused'));
    for my $file (map { at($self, "unused/$_") } grep { !$unused{$_} } entries($self, 'unused')) {
        unlink($file) or $!{ENOENT} or die "cannot remove $file: $!\n";
    }
    my @old;
    for my $name (@names) {
        my $file = at($self, "unused/$name");
        if (my @stat = stat($file)) {
            push @old, $name if $stat[9] < time() - ORPHANED;
        } elsif (!open(my $fh, '>>', $file)) {
            $self->{log}->('warn', "cannot create $file: $!");
        }
    }
    return @old;
}

# Returns the cairn storages that have a backup's volume, and those of them that have its snapshot.
my sub sources {
    my ($backup) = @_;

    my (@volume, @snapshot);
    for my $scfg (grep { $_->{type} eq 'cairn' } values PVE::Storage::config()->{ids}->%*) {
        next if !Cairn::Proxmox::Command::ask($scfg, ['volume', 'ls', $backup->{volume}])->@*;
        push @volume, $scfg;
        my $snapshots = Cairn::Proxmox::Command::ask($scfg, ['volume', 'snapshot', 'ls', $backup->{volume}]);
        push @snapshot, $scfg if grep { $_->{name} eq $backup->{snapshot} } @$snapshots;
    }
    return (\@volume, \@snapshot);
}

my sub remove_snapshot {
    my ($scfg, $backup) = @_;

    my $name = "$backup->{volume}\@$backup->{snapshot}";
    Cairn::Proxmox::Command::cairn($scfg, ['volume', 'snapshot', 'rm', $name], timeout => 3600);
}

# The backups that one archive names; none if it is unreadable or an ordinary one.
my sub named_by {
    my ($self, $name) = @_;

    my $file = at($self, "dump/$name");
    return if !-f $file || -s _ > LARGEST_ARCHIVE;
    return eval { map { $_->{backup} } values archive($self, "backup/$name")->{disks}->%* };
}

my sub record_deleted {
    my ($self, @names) = @_;

    mkdir(at($self, 'deleted'));
    for my $name (grep { m/\A[^\/]+\@[^\/]+\z/ } @names) {
        open(my $fh, '>>', at($self, "deleted/$name")) or $self->{log}->('warn', "backup $name will keep its space: $!");
    }
}

# Calls a function with which Proxmox deletes archives, and records the backups that they have named.
sub deleting {
    my ($self, $delete) = @_;

    my %named = map { $_ => [named_by($self, $_)] } grep { m/\.vma\z/ } eval { entries($self, 'dump') };
    my $result = eval { $delete->() };
    my $err = $@;
    if (my %left = map { $_ => 1 } eval { entries($self, 'dump') }) {
        record_deleted($self, map { $named{$_}->@* } grep { !$left{$_} } keys %named);
    }
    die $err if $err;
    return $result;
}

# Removes the backups whose archives Proxmox has deleted, and those that can never be completed. The repository
# frees no space while it has an incomplete backup.
my sub remove_unused {
    my ($self) = @_;

    my $lock = take_lock($self, LOCK_EX | LOCK_NB); # no backup completes between the listing and the removal
    my @list = backups($self) or return;
    my $used = referenced($self);
    my @unused;
    for my $backup (@list) {
        my $deleted = at($self, "deleted/$backup->{name}");
        if ($used->{ $backup->{name} }) {
            unlink($deleted);
        } elsif (!$backup->{complete} || -e $deleted) {
            push @unused, $backup;
        } else {
            $self->{log}->('warn', "backup $backup->{name} has no file in dump, and was not deleted by Proxmox VE: bring the file "
                . "back, or free its space with `cairn backup rm`");
        }
    }
    my %gone = map { $_ => 1 } long_unused($self, map { $_->{name} } @unused);
    my @snapshots;
    for my $backup (grep { !$_->{complete} } @unused) {
        my ($volume, $snapshot) = eval { sources($backup) };
        $gone{ $backup->{name} } = 1 if $volume && @$volume && !@$snapshot;
        if (!$gone{ $backup->{name} }) {
            $self->{log}->('info', "not freeing space now: backup $backup->{name} may still be running");
            return;
        }
        push @snapshots, [$snapshot->[0], $backup] if $snapshot && @$snapshot;
    }
    return if !%gone;
    Cairn::Proxmox::Command::execute(repo($self, 'rm', repository($self), sort keys %gone));
    unlink(map { (at($self, "unused/$_"), at($self, "deleted/$_")) } keys %gone);
    undef $lock;
    remove_snapshot(@$_) for @snapshots;
}

# Removes the images of this process's restore, and of restores that were killed.
my sub remove_images {
    my ($self) = @_;

    my $node = hostname();
    for my $name (grep { m/^restore-.+\.vma-drive-[\w-]+\.raw(?:\.part)?\z/ } entries($self, '.')) {
        my $file = at($self, $name);
        my $changed = (lstat($file))[9] // next;
        my ($pid) = $name =~ m/^restore-\Q$node\E\@(\d+)-/;
        unlink($file) if $pid && ($pid == $$ || !-e "/proc/$pid") || $changed < time() - ABANDONED;
    }
}

sub job_init { return }

# Proxmox removes old backups' files; what only they had is removed here. An error must not fail
# the job, whose backups are good.
sub job_cleanup {
    my ($self) = @_;

    for my $step (\&remove_images, \&remove_unused) {
        eval { $step->($self); 1 } or $self->{log}->('warn', "cleanup is left to the next job: $@");
    }
    return;
}

sub backup_get_mechanism {
    my ($self, $vmid, $vmtype) = @_;

    die "cairn can only back up VMs: use another storage for containers\n" if $vmtype ne 'qemu';
    return 'nbd';
}

sub backup_init {
    my ($self, $vmid, $vmtype, $start) = @_;

    my $time = strftime('%Y_%m_%d-%H_%M_%S', localtime($start));
    $self->{archive} = "vzdump-$vmtype-$vmid-$time.vma";
    $self->{bytes} = 0;
    eval { mark_dump($self); 1 } or $self->{log}->('warn', "old backups will keep their space: $@");
    return { 'archive-name' => $self->{archive} };
}

# The guest agent reports some errors as its result.
my sub agent {
    my ($vmid, $command, $timeout) = @_;

    my $result = PVE::QemuServer::Monitor::mon_cmd($vmid, $command, timeout => $timeout);
    die "$command failed: $result->{error}->{desc}\n" if ref($result) eq 'HASH' && $result->{error};
    return $result;
}

my sub thaw {
    my ($self, $vmid) = @_;

    return if !$self->{frozen}->{$vmid};
    agent($vmid, 'guest-fsfreeze-thaw', 180);
    delete $self->{frozen}->{$vmid};
}

sub backup_cleanup {
    my ($self, $vmid, $vmtype, $success, $info) = @_;

    eval { thaw($self, $vmid); 1 } or $self->{log}->('err', "guest $vmid may still be frozen: $@");
    my $begun = delete $self->{begun};
    for my $volume ($begun && !$success ? sort values $begun->{disks}->%* : ()) {
        record_deleted($self, "$volume\@$begun->{id}") if $begun->{id};
        eval { remove_snapshot($begun->{storage}, $_) for grep { !$_->{complete} } backups($self, $volume); 1 }
            or $self->{log}->('warn', "a snapshot of $volume may stay until its next backup: $@");
    }
    return { stats => { 'archive-size' => $self->{bytes} // 0 } };
}

sub backup_handle_log_file {
    my ($self, $vmid, $file) = @_;

    return if ($self->{archive} // '') !~ m/^vzdump-\w+-$vmid-/; # it failed before backup_init
    my $log = $self->{archive} =~ s/\.vma$/.log/r;
    PVE::Tools::file_set_contents(at($self, "dump/$log"), PVE::Tools::file_get_contents($file));
    return;
}

# The volumes of a guest by their devices, and the storage that they are in.
my sub disks {
    my ($config, $volumes) = @_;

    my $storages = PVE::Storage::config();
    my ($disks, $storage) = ({});
    for my $device (sort keys %$volumes) {
        my $drive = $device =~ s/^drive-//r =~ s/-backup$//r;
        my ($storeid, $volname) = ($config->{$drive} // '') =~ m/(?:^|,)(?:file=|volume=)?([^:,=\s]+):([^,\s]+)/;
        my $scfg = $storeid && PVE::Storage::storage_config($storages, $storeid);
        die "disk $drive is not on cairn storage: exclude it (backup=0), or back up this guest to another storage\n"
            if !$scfg || $scfg->{type} ne 'cairn';
        $storage //= $scfg;
        die "the guest's disks are in different cairn clusters\n"
            if ($scfg->{'cairn-config'} // '') ne ($storage->{'cairn-config'} // '');
        $disks->{$device} = Cairn::Proxmox::Names::volume($scfg, $volname);
    }
    return ($disks, $storage);
}

# Whether the guest's option "agent" enables the agent and allows freezing.
my sub may_freeze {
    my ($option) = @_;

    my %on = (freeze => 1);
    for my $part (split(/,/, $option // '')) {
        my ($key, $value) = $part =~ m/^(?:([^=]+)=)?(.*)$/;
        $key = ($key // 'enabled') =~ s/^(?:freeze-fs|freeze-fs-on-backup|guest-fsfreeze)$/freeze/r;
        $on{$key} = $value =~ m/^(?:1|on|yes|true)$/i ? 1 : 0;
    }
    return $on{enabled} && $on{freeze};
}

# Freezes a running guest whose agent answers, unless something else has frozen it. As in vzdump,
# the backup continues if that fails.
my sub freeze {
    my ($self, $vmid) = @_;

    require PVE::QemuServer::Monitor;
    return if eval {
        if (PVE::QemuServer::Monitor::mon_cmd($vmid, 'query-status')->{status} eq 'running') {
            agent($vmid, 'guest-ping', 3);
            if (agent($vmid, 'guest-fsfreeze-status', 10) ne 'frozen') {
                $self->{frozen}->{$vmid} = 1; # a freeze that fails may still take effect
                agent($vmid, 'guest-fsfreeze-freeze', 600);
            }
        }
        1;
    };
    die $@ if $@ =~ m/interrupted by signal|received interrupt/; # the job was stopped
    $self->{log}->($self->{frozen}->{$vmid} ? 'warn' : 'info', "not freezing the guest's file systems: $@");
}

# The snapshot is taken here, in the last call before vzdump fixes the moment of the backup. By the
# time of backup_vm, a guest that was shut down or suspended for the backup runs again.
sub backup_vm_query_incremental {
    my ($self, $vmid, $volumes) = @_;

    require PVE::QemuConfig; # of another package, which calls this one
    my $config = PVE::QemuConfig->load_config($vmid);
    my ($disks, $storage) = disks($config, $volumes);
    my @names = sort values %$disks;
    my $begun = $self->{begun} = { disks => $disks, storage => $storage };
    return {} if !@names;

    eval {
        freeze($self, $vmid) if may_freeze($config->{agent});
        Cairn::Proxmox::Command::cairn($storage, repo($self, 'create', @names, repository($self), '--begin'));
    };
    my $err = $@;
    thaw($self, $vmid);
    die $err if $err;
    ($begun->{id}) = map { $_->{id} } reverse grep { !$_->{complete} } backups($self, $names[0]);
    return {}; # QEMU need not note what changes
}

sub backup_vm {
    my ($self, $vmid, $config, $volumes, $info) = @_;

    my $begun = $self->{begun} or die "the backup of guest $vmid has no snapshot: run the backup again\n";
    my ($disks, $storage) = $begun->@{qw(disks storage)};
    # Held until the archive names the backups.
    my $lock = take_lock($self, LOCK_SH);
    my @limit = $info->{'bandwidth-limit'} ? ('--bwlimit', max(int($info->{'bandwidth-limit'}), LOWEST_RATE)) : ();
    my $copy = repo($self, 'create', sort(values %$disks), repository($self), '--finish', @limit);
    my @done = %$disks ? split(/\n/, Cairn::Proxmox::Command::cairn($storage, $copy, timeout => undef)) : ();

    my $archive = { config => $config, firewall => $info->{'firewall-config'}, disks => {} };
    for my $device (keys %$disks) {
        my ($backup) = grep { $_ eq "$disks->{$device}\@" . ($begun->{id} // '') } @done;
        die "the snapshot of $disks->{$device} was deleted or replaced during the backup: run the backup again\n"
            if !$backup;
        my $show = decode_json(Cairn::Proxmox::Command::execute(repo($self, 'show', repository($self), $backup, '-o', 'json')));
        $archive->{disks}->{$device} = { backup => $backup, size => $show->{sizeBytes} };
        $self->{bytes} += $show->{writtenBytes};
        $self->{log}->('info', "$device: $show->{readBytes} bytes read, $show->{writtenBytes} bytes written");
    }
    PVE::Tools::file_set_contents(at($self, "dump/$self->{archive}"), encode_json($archive));
    return;
}

sub restore_get_mechanism { return ('qemu-img', 'qemu') }

sub archive_get_guest_config { return archive(@_)->{config} }

sub archive_get_firewall_config { return archive(@_)->{firewall} }

sub restore_vm_init {
    my ($self, $volname) = @_;

    my $disks = archive($self, $volname)->{disks};
    # Proxmox deletes the disks of the guest that it overwrites before it asks for the first image.
    for my $name (map { $_->{backup} } values %$disks) {
        my $show = decode_json(Cairn::Proxmox::Command::execute(repo($self, 'show', repository($self), $name, '-o', 'json')));
        die "backup $name is $show->{state}: restore another one\n" if $show->{state} ne 'complete';
        die "the volume of backup $name may be encrypted, and its restore writes an unencrypted image to $self->{scfg}->{path} and an "
            . "unencrypted disk: use `cairn backup restore`, or allow that with the storage's option cairn-backup-unencrypted\n"
            if (!$show->{settings} || $show->{settings}->{encryptedWith}) && !$self->{scfg}->{'cairn-backup-unencrypted'};
    }
    remove_images($self);
    return { map { $_ => { size => $disks->{$_}->{size} } } keys %$disks };
}

sub restore_vm_cleanup {
    my ($self, $volname) = @_;

    remove_images($self);
    return;
}

my sub image {
    my ($self, $volname, $device) = @_;
    return at($self, 'restore-' . hostname() . "\@$$-" . ($volname =~ s!^.*/!!r) . "-$device.raw");
}

sub restore_vm_volume_init {
    my ($self, $volname, $device, $info) = @_;

    my $file = image($self, $volname, $device);
    my $backup = archive($self, $volname)->{disks}->{$device}->{backup};
    unlink($file, "$file.part");
    Cairn::Proxmox::Command::execute(repo($self, 'export', repository($self), $backup, $file));
    return { 'qemu-img-path' => $file };
}

sub restore_vm_volume_cleanup {
    my ($self, $volname, $device, $info) = @_;

    unlink(image($self, $volname, $device));
    return;
}

1;
