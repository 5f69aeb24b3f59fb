#!/bin/bash
# Installs, starts, upgrades and removes the Debian package in a fresh root, beside a running Redis.
# Usage, as root: debian.sh DIST. The root has no running systemd, so the unit's command is run by hand.
set -euo pipefail
deb=$(realpath "$1"/ochre_*.deb)
root=$(dirname "$(realpath "$1")")/debian-root

if [ -z "${IS_INSIDE:-}" ]; then
    (cd "$1" && sha256sum --quiet --check SHA256SUMS)
    lintian --allow-root --fail-on error "$deb"
    rm -rf "$root"
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -1)
    debootstrap --variant=minbase --include=adduser,systemd,redis-server bookworm "$root" "$mirror" >/dev/null
    # All processes and mounts end with these namespaces.
    IS_INSIDE=1 exec unshare --net --mount --pid --fork --kill-child "$0" "$@"
fi

ip link set lo up
mount -t proc proc "$root/proc"
inside() { chroot "$root" /usr/bin/env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin "$@"; }
expect() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[0]}: got '$1', expected '$2'"; exit 1; }; }
await() { for _ in $(seq 300); do inside "$@" >/dev/null 2>&1 && return; sleep 0.1; done; echo "no answer: $*"; exit 1; }
start() {
    local command
    command=$(sed -n 's/^ExecStart=//p' "$root/lib/systemd/system/ochre-server.service")
    # shellcheck disable=SC2086
    inside env -C /var/lib/ochre setpriv --reuid ochre --regid ochre --clear-groups $command >/dev/null &
    server=$!
    await ochre-cli -p 7000 dbsize
}
stop() {
    kill "$(inside ochre-cli -p 7000 info server | sed -n 's/^process_id:\([0-9]*\).*/\1/p')"
    wait "$server"
}

inside redis-server --save '' >/dev/null &
await redis-cli -e set untouched 1
cp "$deb" "$root/ochre.deb"
inside dpkg --install /ochre.deb
complaints=$(inside systemd-analyze verify --man=no ochre-server.service ochre-server@a.service ochre-sentinel.service 2>&1)
expect "$complaints" ''
inside systemd-analyze security --offline=yes --threshold=20 ochre-server@a.service | tail -1
# An operator's drop-in must come after that of the package, and so override it.
mkdir -p "$root/etc/systemd/system/ochre-server.service.d"
printf '[Service]\nPrivateTmp=no\n' >"$root/etc/systemd/system/ochre-server.service.d/90-limits.conf"
inside systemd-analyze security --offline=yes ochre-server.service | grep "has access to other software's temporary files" >/dev/null
rm -r "$root/etc/systemd/system/ochre-server.service.d"

echo 'port 7000' >>"$root/etc/ochre/ochre.conf"
start
expect "$(inside ochre-cli -p 7000 set kept yes)" OK
expect "$(inside ochre-cli -p 7000 config rewrite)" OK

# The next version is the same package under a higher number.
dpkg-deb --raw-extract "$deb" "$root/next"
sed -i 's/^Version: .*/&+next/' "$root/next/DEBIAN/control"
dpkg-deb -Znone --build "$root/next" "$root/next.deb" >/dev/null
inside dpkg --install /next.deb
expect "$(inside ochre-cli -p 7000 get kept)" yes
stop
start
expect "$(inside ochre-cli -p 7000 get kept)" yes
stop

inside ochre-cli install-links --as redis /usr/bin 2>/dev/null && expect 'replaced a file' 'a refusal'
inside ochre-cli install-links --as valkey >/dev/null
expect "$(inside valkey-server --version | cut -d' ' -f1)" Valkey

inside dpkg --purge ochre 2>/dev/null
expect "$(ls "$root/var/lib/ochre")" dump.rdb
expect "$(inside redis-cli get untouched)" 1
echo 'The Debian package works.'
