#!/bin/bash
# Four machines, 10.0.0.1 to 10.0.0.4, for the page on disasters. Each has its own network, system disk (/etc and
# /var/lib), data disk (/srv) and memory (/run and /dev/shm). They share /mnt. The test installs this file as site, ssh
# and systemctl, and runs `site serve` in new network, mount and PID namespaces.
set -eu

# serve runs the commands that arrive on descriptor 3, on the first machine unless they are for the site.
serve() {
  mount -t tmpfs run /run
  mkdir -p "$ROOT/mnt"
  mount --bind "$ROOT/mnt" /mnt
  ip link add cables type bridge
  ip link set cables up
  for n in 1 2 3 4; do
    ip netns add m$n
    ip link add port$n type veth peer name eth0 netns m$n
    ip link set port$n master cables up
    ip -n m$n -batch - <<<"link set lo up"$'\n'"link set eth0 up"$'\n'"addr add 10.0.0.$n/24 dev eth0"
  done
  while IFS= read -r line <&3; do
    status=0
    if [[ $line = site\ * ]]; then run=(bash -c); else run=(ssh 10.0.0.1); fi
    timeout 120 "${run[@]}" "$line" >"$ROOT/output" 2>&1 3<&- 4>&- || status=$?
    [ $status = 0 ] || tail -n 8 "$ROOT"/?/*.log >>"$ROOT/output" || true
    echo $status >&4
  done
}

ssh() { exec nsenter --target "$(cat "$ROOT/${1##*.}/pid")" --net --mount --wd="$ROOT" env HOME="$ROOT/${1##*.}" bash -c "${*:2}"; }

off() {
  local n pids
  while pids=$(for n; do ip netns pids "m$n"; done) && [ -n "$pids" ]; do
    kill -KILL $pids 2>/dev/null || true # some have just ended
    sleep 0.1
  done
}

on() {
  for n; do
    rm -f "$ROOT/$n/pid"
    HOME=$ROOT/$n setsid nsenter --net="/run/netns/m$n" unshare --mount site boot &>"$ROOT/$n/boot.log" &
    until [ -s "$ROOT/$n/pid" ]; do sleep 0.1; done
  done
}

boot() {
  mount --bind ~/etc /etc
  mount --bind ~/lib /var/lib
  mount --bind ~/srv /srv
  mount -t tmpfs run /run
  mount -t tmpfs shm /dev/shm
  mkdir -p /run/systemd/system /etc/enabled /var/lib/cairn
  getent group cairn || groupadd --system cairn
  getent group cairn-meta || groupadd --system cairn-meta
  getent passwd cairn || useradd --system --no-log-init --gid cairn cairn
  systemctl start $(ls /etc/enabled)
  echo $$ >~/pid
  exec sleep infinity
}

# reinstall gives machines new system disks.
reinstall() {
  off "$@"
  for n; do
    rm -rf "${ROOT:?}/$n/etc" "${ROOT:?}/$n/lib"
    mkdir -p "$ROOT/$n/lib" "$ROOT/$n/srv"
    cp -a /etc "$ROOT/$n/etc"
    rm -rf "$ROOT/$n/etc/cairn"
  done
  on "$@"
}

# new replaces all disks, and installs a cluster on the first three machines.
new() {
  off 1 2 3 4
  rm -rf "$ROOT"/?/srv "$ROOT/cluster"
  reinstall 1 2 3 4
  cairn config new --machines 10.0.0.1,10.0.0.2,10.0.0.3 --to "$ROOT/cluster"
  sed -i '/^thin /d; s,/var/lib/cairn/host/store-1,/srv/store,; s/^size.*/size = "8G"\nthin = true/' "$ROOT"/cluster/*/host.toml
  for n in 1 2 3; do
    (ssh 10.0.0.$n "cp -a cluster/10.0.0.$n /etc/cairn && systemctl enable --now cairn-meta cairn-host")
  done
  ssh 10.0.0.1 'until cairn status --exit-code && [ $(cairn store ls | wc -l) = 4 ]; do sleep 0.5; done'
}

# systemctl runs the commands of the sample units.
systemctl() {
  local verb=$1 unit
  for unit in "${@:2}"; do
    unit=${unit%.service}
    case $verb:$unit in
    *:--* | *.socket) ;;
    enable:*) touch "/etc/enabled/$unit" ;&
    start:*)
      setsid flock --nonblock --close "/run/$unit" sh -c "echo \$\$ >/run/$unit; exec $(cairn config sample "$unit.service" | sed -n 's:^ExecStart=/usr/bin/::p')" &>>~/"$unit.log" </dev/null &
      [ "$unit" != cairn-host ] || systemctl start cairn-guard
      ;;
    stop:*) flock --nonblock "/run/$unit" true || { kill "$(cat "/run/$unit")" && flock "/run/$unit" true; } ;;
    *) echo "systemctl $verb is not simulated" >&2 && return 1 ;;
    esac
  done
}

site() { "$@"; }
"${0##*/}" "$@"
