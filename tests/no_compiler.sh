#!/bin/sh
# Installs a wheel in a new Debian 12 root file system that has no compiler and no network, and runs clusters there.
# Each engine gets a cluster of three nodes, whose leader is killed.
# It needs mmdebstrap, and root or user namespaces.
# Usage: tests/no_compiler.sh WHEEL
set -eu

wheel=$(realpath -e "${1:?name a wheel from deploy/wheels.sh}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

python3 -m venv "$work/installer"
# redis-py needs async-timeout on Debian 12, but pip decides that by the Python that runs it.
"$work/installer/bin/pip" download --quiet --only-binary :all: --python-version 3.11 \
    "--platform=manylinux2014_$(uname -m)" $(seq -f "--platform=manylinux_2_%g_$(uname -m)" 17 36) \
    --dest "$work/check" "$wheel" redis async-timeout

cat >"$work/check/clusters.py" <<'END'
from redis import Redis
from redraft.testing import Cluster

for engine in ("hash", "btree", "rocksdb"):
    with Cluster(settings={"engine": engine}) as cluster:
        leader = cluster.leader_of("visits")
        assert Redis.from_url(leader.url).eval("return redis.call('INCR', KEYS[1])", 1, "visits") == 1
        leader.kill()
        assert Redis.from_url(cluster.leader_of("visits").url).incr("visits") == 2
    print(f"{engine}: three nodes kept a script's write when its leader was killed")
END

cat >"$work/check/run.sh" <<'END'
for program in cc gcc clang rustc as ld; do
    if command -v "$program"; then exit 1; fi
done
echo "There is no compiler, assembler or linker."
ip link set lo up
python3 -m venv /opt/redraft
/opt/redraft/bin/pip install --quiet --no-compile --no-index --find-links /check redraft redis
/opt/redraft/bin/redraft version | grep 'C extension'
/opt/redraft/bin/python /check/clusters.py
END

mmdebstrap --variant=essential --include=python3-venv,libstdc++6,iproute2 --customize-hook="copy-in '$work/check' /" \
    --customize-hook='unshare --net chroot "$1" env -i PATH=/usr/sbin:/usr/bin sh -eu /check/run.sh' bookworm /dev/null
