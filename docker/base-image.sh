#!/usr/bin/env bash
# Build the base image from Debian and conda-forge packages, for hosts that can reach those but no image registry.
#
# Prints only the image name on stdout. The name ends in a hash of this file, so an existing image is not rebuilt.
# Uses $DEBIAN_MIRROR if it is set, and otherwise the mirror that apt uses on this host.
# Requires root, debootstrap, micromamba and a Docker engine. Python comes from conda-forge, because Debian's is too old.
set -euo pipefail

SUITE=trixie
PYTHON=(python=3.15 'python_abi=3.15=*_cp315')

log() { echo "base-image: $*" >&2; }
fail() { log "$*"; exit 1; }

find_mirror() { # Print the first Debian archive in this host's apt sources.
    if [ -n "${DEBIAN_MIRROR:-}" ]; then
        echo "$DEBIAN_MIRROR"
        return
    fi
    apt-get indextargets --format '$(ORIGIN) $(COMPONENT) $(SITE)' 'Created-By: Packages' 2>/dev/null |
        awk '$1 == "Debian" && $2 == "main" && $3 !~ /security/ { print $3; exit }'
}

slim() { # Remove documentation, headers, caches and logs, which a container does not need.
    local root=$1
    rm -rf "$root"/usr/share/{doc,man,info,locale,lintian,bug,i18n}
    rm -rf "$root"/usr/local/{conda-meta,include,man,share/{doc,man,info}} "$root"/usr/local/lib/*.a
    rm -rf "$root"/var/lib/apt/lists/* "$root"/var/cache/{apt,debconf}/* "$root"/var/log/* "$root"/tmp/*
}

case $(uname -m) in
    x86_64) arch=amd64 ;;
    aarch64) arch=arm64 ;;
    *) arch=$(dpkg --print-architecture) ;;
esac
image=kvgossip-base:$SUITE-$arch-$(sha256sum "$0" | cut -c1-12)
if docker image inspect "$image" >/dev/null 2>&1; then
    log "$image already exists"
    echo "$image"
    exit
fi

[ "$(id -u)" = 0 ] || fail "debootstrap must run as root"
command -v debootstrap >/dev/null || fail "debootstrap is not installed; run apt-get install debootstrap"
command -v micromamba >/dev/null || fail "micromamba is not installed; it installs Python from conda-forge"
mirror=$(find_mirror)
[ -n "$mirror" ] || fail "apt has no Debian mirror configured; run apt-get update, or set DEBIAN_MIRROR"

work=$(mktemp -d "${TMPDIR:-/var/tmp}/kvgossip-base-XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
log "building $image, which takes about a minute"
debootstrap --variant=minbase --arch="$arch" "$SUITE" "$work/root" "$mirror" \
    >"$work/log" 2>&1 || { tail -n 20 "$work/log" >&2; fail "debootstrap failed"; }
rm -rf "$work/root/usr/local"
micromamba create --yes --quiet --prefix "$work/root/usr/local" --relocate-prefix /usr/local --always-copy \
    --override-channels --channel conda-forge "${PYTHON[@]}" >&2
# Copying has changed the modification times, which makes the packaged bytecode stale.
chroot "$work/root" /usr/local/bin/python3 -m compileall -q /usr/local/lib/python3.15 >&2
slim "$work/root"
tar -C "$work/root" --numeric-owner --exclude=./dev/* -c . |
    docker import --change 'CMD ["python3"]' --change 'ENV LANG=C.UTF-8' - "$image" >/dev/null
echo "$image"
