#!/bin/bash
# Builds the image, starts its node as the image's user and without a network, and runs tests/deploy/smoke.py there.
# It uses Docker if that works and can get the base image.  Otherwise buildah runs the same Dockerfile on a stand-in
# for the base image, which needs root or sudo, mmdebstrap, jq and iproute2.  The last line says which it was.
# Usage: tests/image.sh [DOCKERFILE]
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
dockerfile=$(realpath -e "${1:-$root/Dockerfile}")
base=$(awk '$1 == "FROM" { print $2; exit }' "$dockerfile")
smoke=$(cat "$root/tests/deploy/smoke.py")
name=redraft-test-$$

# Runs a command, and shows its output only if it fails.
quietly() {
    local output
    output=$("$@" 2>&1) || { echo "$output"; return 1; }
}

docker_has_base() {
    timeout 30 docker info && { docker image inspect "$base" || timeout 300 docker pull "$base"; }
} &>/dev/null

with_docker() {
    trap '{ docker rm --force --volumes "$name"; docker rmi "$name"; } &>/dev/null || true' EXIT
    quietly docker build --file "$dockerfile" --tag "$name" "$root"
    quietly docker run --detach --network none --env REDRAFT_PROTECTED_MODE=no --name "$name" "$name"
    docker exec "$name" python -c "$smoke" 6379 || { docker logs "$name"; exit 1; }
    echo "Docker built the image on $base."
}

# Gives buildah a store with this driver, and fails if the driver doesn't work on this machine.
use_storage() {
    cat >"$CONTAINERS_STORAGE_CONF" <<END
[storage]
driver = "$1"
graphroot = "$work/$1/images"
runroot = "$work/$1/run"
[storage.options.overlay]
skip_mount_home = "true"
END
    buildah mount "$(buildah from scratch)" >/dev/null
}

# Chroot isolation needs no container runtime or cgroups.
with_buildah() {
    [ "$(id -u)" -eq 0 ] || exec sudo bash "$0" "$dockerfile"
    work=$(mktemp -d)
    chmod 755 "$work"
    export BUILDAH_ISOLATION=chroot CONTAINERS_STORAGE_CONF=$work/storage.conf TMPDIR=$work
    trap 'buildah umount --all >/dev/null || true; rm -rf --one-file-system "$work"' EXIT
    use_storage overlay 2>/dev/null || use_storage vfs # vfs works everywhere, but copies all files for each layer.

    sh "$root/tests/deploy/stand_in_base.sh" "$base"
    quietly buildah build --pull-never --format docker --file "$dockerfile" --tag "$name" "$root"
    quietly buildah from --pull-never --name "$name" "$name"
    node=$(buildah inspect --type image "$name" | jq -r '.Docker.config | .Entrypoint + .Cmd | @sh')
    # The node ends with the namespace of its processes.
    unshare --net --pid --mount-proc --kill-child sh -ec 'ip link set lo up; "$@"' - buildah run "$name" -- \
        sh -c "REDRAFT_PROTECTED_MODE=no $node >/tmp/log 2>&1 & python -c \"\$1\" 6379 || { cat /tmp/log; exit 1; }" - "$smoke"
    echo "Docker could not be used, so buildah ran the Dockerfile's steps on a stand-in for $base."
}

if docker_has_base; then with_docker; else with_buildah; fi
