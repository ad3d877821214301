#!/usr/bin/env bash
# Build the kvgossip image, with or without access to an image registry.
#
#   docker/build.sh                 pull the base image from a registry, and install packages from PyPI
#   docker/build.sh --no-registry   build the base image with base-image.sh, and download wheels with this host's pip
#
# BASE sets the base image, TAG the name of the result (default: kvgossip), and PIP the pip command (default: python3 -m pip).
set -euo pipefail
cd "$(dirname "$0")/.."

tag=${TAG:-kvgossip}
arguments=(--build-arg "VERSION=$(sed -n 's/^__version__ = "\(.*\)"/\1/p' kvgossip/__init__.py)"
    --build-arg "REVISION=$(git rev-parse HEAD 2>/dev/null || echo unknown)"
    --build-arg "CREATED=$(date -u +%Y-%m-%dT%H:%M:%SZ)")

fetch_wheels() { # Download wheels for the base image's Python, unless the requirements are unchanged.
    local checksum_file sum
    checksum_file=docker/wheels/.of
    sum=$(sha256sum pyproject.toml docker/build.sh | sha256sum)
    [ "$(cat "$checksum_file" 2>/dev/null)" = "$sum" ] && return
    rm -f docker/wheels/*.whl
    ${PIP:-python3 -m pip} download -qq --disable-pip-version-check --dest docker/wheels \
        --only-binary :all: --python-version 3.15 --implementation cp --abi cp315 --abi abi3 --abi none \
        $(platforms) --requirement <(requirements) >&2
    echo "$sum" >"$checksum_file"
}

requirements() {
    python3 - <<'PYTHON'
import tomllib

project = tomllib.load(open("pyproject.toml", "rb"))
print(*project["project"]["dependencies"], *project["build-system"]["requires"], sep="\n")
print(*project["project"]["optional-dependencies"]["redis"], sep="\n")
PYTHON
}

platforms() {
    local minor
    for minor in 28 17; do echo "--platform manylinux_2_${minor}_$(uname -m)"; done
    echo "--platform manylinux2014_$(uname -m) --platform any"
}

case ${1:-} in
    --no-registry)
        BASE=${BASE:-$(docker/base-image.sh)}
        fetch_wheels
        ;;
    "") ;;
    *)
        echo "usage: docker/build.sh [--no-registry]" >&2
        exit 2
        ;;
esac
[ -z "${BASE:-}" ] || arguments+=(--build-arg "BASE=$BASE")
docker build --quiet "${arguments[@]}" --tag "$tag" --file docker/Dockerfile . >&2
echo "$tag"
