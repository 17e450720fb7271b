#!/bin/sh
# Starts the shell of sandbox.py, which runs this script in new network, mount and PID namespaces.
# Usage: sandbox.sh ROOT BYTECODE_CACHE READ_ONLY_PATH...
set -eu
[ $$ -eq 1 ] || { echo "This script needs namespaces of its own." >&2; exit 1; }
root=$1

# Arguments: a path of the host, and ro or rw.
share() {
    mkdir -p "$root$(dirname "$1")"
    [ -e "$root$1" ] || if [ -d "$1" ]; then mkdir "$root$1"; else touch "$root$1"; fi
    mount --bind -o "$2" "$1" "$root$1"
}

cache=$2
shift 2
for path; do share "$path" ro; done
for path in "$cache" /dev/null /dev/urandom; do share "$path" rw; done
cd "$root"
mkdir -p proc tmp backups mnt/archive var/lib etc/redraft etc/redis dev/shm
mount -t proc proc proc
ln -s /proc/self/fd dev/fd

# The manual's addresses are local.  Clients come from 127.0.0.1, which protected mode admits.
ip link set lo up
ip route add local 10.0.0.0/16 dev lo src 127.0.0.1
cat > etc/hosts <<END
127.0.0.1 localhost $(uname -n)
10.0.0.1 node1 east
10.0.1.1 west
10.0.2.1 old old-1
10.0.2.2 new old-2
END
exec unshare --root="$root" --wd=/reader bash --norc
