#!/usr/bin/env bash
# Run tests inside the image, with its Python and its packages. Has the same requirements as docker/build.sh --no-registry.
#
#   docker/test.sh                    run the tests listed below
#   docker/test.sh tests/sim -k disk  pass other arguments to pytest
#
# PIP sets the pip command that downloads the test tools (default: python3 -m pip). PYTEST_FLAGS adds flags for pytest.
set -euo pipefail
cd "$(dirname "$0")/.."

# These use the image's builds of SQLite, msgpack, xxhash and llhttp. `make test` covers the rest.
QUICK=(tests/model/encoding tests/wire tests/store tests/api/http_server)

[ $# -gt 0 ] || set -- "${QUICK[@]}"

image=$(TAG=${TAG:-kvgossip-tested} docker/build.sh --no-registry)
tools=$(mktemp -d "${TMPDIR:-/var/tmp}/kvgossip-tools-XXXXXX")
trap 'rm -rf --one-file-system "$tools"' EXIT
hypothesis=$(grep -o 'hypothesis==[0-9.]*' pyproject.toml)
${PIP:-python3 -m pip} install --quiet --disable-pip-version-check --target "$tools" \
    --only-binary :all: --python-version 3.15 pytest pytest-timeout pytest-xdist "$hypothesis" trustme django

# Run as root, so that the checkout is readable regardless of its owner. The container has only a loopback interface.
docker run --rm --init --no-healthcheck --network none --user root --workdir /src --entrypoint python \
    --volume "$PWD:/src:ro" --volume "$tools:/tools:ro" \
    --env PYTHONPATH=/tools --env PYTHONDONTWRITEBYTECODE= --env PYTHONPYCACHEPREFIX=/tmp/bytecode \
    --env HYPOTHESIS_STORAGE_DIRECTORY=/tmp/hypothesis \
    "$image" -m pytest -p no:cacheprovider -n 2 --dist worksteal ${PYTEST_FLAGS:-} "$@"
