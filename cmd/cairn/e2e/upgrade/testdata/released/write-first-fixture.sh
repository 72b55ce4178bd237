#!/bin/bash
# write-first-fixture.sh PROGRAM ARCHIVE
# write-fixture.sh for release 28b529c, which has no keys, encryption or `cairn config new`.
set -euo pipefail
program=$(realpath "$1") archive=$(realpath "$2") ip=127.0.97.8 dir=$(mktemp -d) pids=
export CAIRN_META=$ip:7100 CAIRN_DIR=
stop() { for pid in $pids; do kill "$pid"; wait "$pid"; done; pids=; }
trap 'stop; rm -r "$dir"' EXIT
cairn() { "$program" "$@"; }
write() { qemu-io -f raw -c "write -P $2 $3 8k" -c flush "$(cairn volume attach "$1")"; }
cd "$dir"

cat >meta-1.toml <<END
id = "meta-1"
cluster = "garage"
dir = "$dir/meta"
api = "$ip:7100"
raft = "$ip:7101"
[[peer]]
id = "meta-1"
api = "$ip:7100"
raft = "$ip:7101"
END
cat >host-1.toml <<END
name = "host-1"
cluster = "garage"
dir = "$dir/host"
meta = ["$ip:7100"]
data = "$ip:7110"
control = "$ip:7111"
[[store]]
path = "$dir/host/store-1"
size = "256M"
END
for kind in meta host; do
  "$program" $kind run --config $kind-1.toml & pids="$! $pids"
done
until cairn host ls | grep -qw up; do sleep 0.2; done

cairn volume create plain --size 128M --replicas 1 --tag owner=anna
write plain 1 0; write plain 2 64M
cairn volume snapshot plain --name first
write plain 3 0
cairn volume clone plain@first plain-clone
write plain-clone 4 64M
cairn volume detach plain-clone
cairn volume create small --size 8K --replicas 1
write small 5 0
cairn volume backup small repo
cairn meta backup metadata
stop

sed -i "s,$dir,DIR," meta-1.toml host-1.toml
find . -type s -delete
fallocate --dig-holes host/store-1
tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner . | gzip -9n >"$archive"
