#!/bin/bash
# PostgreSQL on ext4 on the volume at $CAIRN_CHAOS_URI, for scenario.txt. It needs root.
#
#   commit  inserts rows for a while, and records outside the volume which ones were acknowledged
#   check   fails if one of those is missing
#
# Further arguments go to the server. With "-c fsync=off", the check must fail after a power cut.
set -euo pipefail
PATH=$PATH:/usr/sbin:$(printf '%s:' /usr/lib/postgresql/*/bin)
action=$1 acknowledged=$CAIRN_CHAOS_DIR/acknowledged disk=$CAIRN_CHAOS_DIR/disk root=/run/database
shift

# serve_disk makes the volume a file. Like a guest's disk, it waits while its host restarts.
serve_disk() {
	local volume=${CAIRN_CHAOS_URI##*:///}
	touch "$disk"
	qemu-storage-daemon \
		--blockdev "nbd,node-name=disk,export=${volume%%\?*},server.type=unix,server.path=${CAIRN_CHAOS_URI#*socket=},reconnect-delay=120" \
		--export "fuse,id=file,node-name=disk,mountpoint=$disk,writable=on" &
	until [ -s "$disk" ]; do
		kill -0 $!
		sleep 0.1
	done
}

as_postgres() { setpriv --reuid postgres --regid postgres --clear-groups "$@"; }
sql() { as_postgres psql -h $root -XAtq -v ON_ERROR_STOP=1 "$@"; }

start_database() {
	[ -e "$acknowledged" ] || mkfs.ext4 -qF -E nodiscard "$disk"
	mkdir -p $root
	mount -o loop "$disk" $root
	cd $root
	chown postgres .
	[ -e "$acknowledged" ] || as_postgres initdb --no-locale --wal-segsize=1 data >/dev/null 2>&1
	rm -f data/postmaster.pid .s.PGSQL.*.lock
	as_postgres pg_ctl -D data -l log -t 120 -s -o "-h '' -k $root -c dynamic_shared_memory_type=sysv $*" start || { cat log; exit 1; }
	if [ ! -e "$acknowledged" ]; then
		sql -c 'create table commits (id uuid primary key)'
		sync -f .
		touch "$acknowledged"
	fi
}

commit() {
	for _ in {1..20}; do
		printf 'insert into commits select gen_random_uuid() from pg_sleep(0.01) returning id;\n%.0s' {1..25} | sql >>"$acknowledged"
		echo "$(wc -l <"$acknowledged") commits"
	done
}

check() {
	local present lost
	present=$(sql -c 'select id from commits')
	lost=$(comm -23 <(sort "$acknowledged") <(sort <<<"$present") | wc -l)
	echo "$lost of $(wc -l <"$acknowledged") acknowledged commits are lost"
	[ "$lost" = 0 ]
}

# The namespaces take the mounts and the server with them when this script is killed, as a power cut would.
case ${DATABASE_STAGE:-} in
'') DATABASE_STAGE=disk exec unshare --mount "$0" "$action" "$@" ;;
disk)
	serve_disk
	DATABASE_STAGE=server unshare --mount --ipc --pid --fork --kill-child "$0" "$action" "$@"
	;;
server)
	start_database "$@"
	case $action in
	commit) commit ;;
	check) check ;;
	esac
	as_postgres pg_ctl -D data -s stop
	cd /
	until umount $root 2>/dev/null; do # pg_ctl returns before the server has exited
		sleep 0.1
	done
	;;
esac
