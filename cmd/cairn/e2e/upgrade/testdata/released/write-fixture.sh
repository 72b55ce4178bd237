#!/bin/bash
# write-fixture.sh PROGRAM ARCHIVE
# Has a released program write every on-disk format, on a cluster of one machine, and packs
# the files. TestReleasedFiles opens them. The keys in the archive protect nothing else.
set -euo pipefail
program=$(realpath "$1") archive=$(realpath "$2") ip=127.0.97.8 dir=$(mktemp -d) pids=
export CAIRN_META=$ip:7100 CAIRN_DIR= CAIRN_PASSPHRASE='a passphrase'
stop() { for pid in $pids; do kill "$pid"; wait "$pid"; done; pids=; }
trap 'stop; rm -r "$dir"' EXIT
cairn() { "$program" "$@"; }
write() { qemu-io -f raw -c "write -P $2 $3 8k" -c flush "$(cairn volume attach "$1")"; }
cd "$dir"

cairn config new --machines $ip --to new
mv new/$ip/volume.key .
for kind in meta host; do
  sed -E "s,/(var/lib|etc)/cairn,$dir,; s/^size = .*/size = \"1G\"/" new/$ip/$kind.toml >$kind-1.toml
  chmod 600 $kind-1.toml
  "$program" $kind run --config $kind-1.toml & pids="$! $pids"
done
rm -r new
until cairn host ls | grep -qw up; do sleep 0.2; done

# Each volume has 8 KiB of one byte value at offsets 0 and 64M.
cairn volume create plain --size 128M --replicas 1 --tag owner=anna
cairn volume create secret --size 128M --replicas 1 --encrypt
for v in plain secret; do
  write $v 1 0; write $v 2 64M
  cairn volume snapshot $v --name first
  write $v 3 0
  cairn volume clone $v@first $v-clone
  write $v-clone 4 64M
  cairn volume detach $v-clone
done
cairn volume rekey secret
cairn volume attach plain@first
cairn repo encrypt repo
cairn volume create small --size 8K --replicas 1 --encrypt # an encrypted repository does not compress
write small 5 0
cairn volume backup small repo

# The registered repository is not packed, because the metadata has its absolute path.
cairn repo add nas "$dir/nas" --hosts all
cairn volume retention --minimum 3d
cairn snapshot hold plain@first
cairn volume create disk --size 8M --replicas 1
write disk 6 0; cairn volume detach disk
cairn vm create web --volume disk --cpus 1 --memory 64M
cairn vm snapshot create web@first
write disk 7 0; cairn volume detach disk
CAIRN_PASSPHRASE= cairn vm backup create web ./vm-repo
cairn vm clone web@first deleted; cairn vm rm deleted
cairn protect set daily --volume small --every 24h --keep last=2
cairn protect run daily; cairn protect pause daily
cairn volume create deep --size 8K --replicas 1
for n in $(seq 64); do write deep "$n" 0; cairn snapshot create "deep@s$n"; done
cairn volume create in-place --size 8K --replicas 1
write in-place 8 0; cairn backup create in-place repo:nas
write in-place 9 0; cairn volume detach in-place
cairn backup restore repo:nas in-place --into in-place
echo https://hooks.example/cairn | cairn notify add pager --url-file - --paused
cairn place policy --rebuild-min 48M
cairn meta backup metadata
cairn meta backup metadata.encrypted --key-of repo
stop

sed -i "s,$dir,DIR," meta-1.toml host-1.toml
rm -r nas
find . -type s -delete
tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner . | gzip -9n >"$archive"
