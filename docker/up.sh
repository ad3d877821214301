#!/usr/bin/env bash
# Start a Compose cluster with the given number of nodes, or resize a running one, and wait until it has converged.
#
#   docker/up.sh 3              n1 to n3
#   docker/up.sh 9              n1 to n5, and four containers of the service `node`
#   docker/up.sh 9 --no-build   further options go to `docker compose up`
#
# Surplus nodes are stopped and forgotten, so that they do not count toward a majority. n1 to n5 keep their volumes.
# This is the trial cluster, unless COMPOSE_FILE selects another. Requires Compose 2.20 or later.
set -euo pipefail
cd "$(dirname "$0")/.."

NAMED=(n1 n2 n3 n4 n5)

if ! [[ ${1:-} =~ ^[1-9][0-9]{0,2}$ ]]; then
    echo "usage: docker/up.sh NODES [OPTION...], where NODES is a number such as 3 or 9" >&2
    exit 2
fi
count=$1
shift

compose() { docker compose --profile scale "$@"; }
kvgossip() { compose exec -T n1 kvgossip "$@" </dev/null; }

if ((count > ${#NAMED[@]})); then
    compose up --wait --scale "node=$((count - ${#NAMED[@]}))" "$@" "${NAMED[@]}" node
else
    compose up --wait "$@" "${NAMED[@]:0:count}"
    [ -z "$(compose ps --all --quiet node)" ] || compose rm --stop --force --volumes node
    members=$(kvgossip members -o plain | cut -f1)
    for name in "${NAMED[@]:count}"; do
        if grep -qx "$name" <<<"$members"; then
            compose stop "$name"
            kvgossip forget "$name"
        fi
    done
fi
kvgossip check --members "$count" --wait 2m
((count <= ${#NAMED[@]})) || echo "to stop all $count nodes, run: docker compose --profile scale down"
