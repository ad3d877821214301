#!/usr/bin/env bash
# Start a Compose cluster with the given number of nodes, or resize a running one, and wait until it has converged.
#
#   docker/up.sh 3              n1 to n3
#   docker/up.sh 9              n1 to n5, and four containers of the service `node`
#   docker/up.sh 9 --no-build   further options go to `docker compose up`
#
# Surplus nodes are stopped and forgotten, so that they do not count toward a majority. n1 to n5 keep their volumes.
# If the whole cluster does not converge first, the script fails and removes no node.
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

kvgossip() { docker compose exec -T n1 kvgossip "$@" </dev/null; }

extra_containers() { # Print the names of the containers of the service `node`, in the order of their numbers.
    local id
    for id in $(docker compose ps --all --quiet node); do
        docker inspect --format '{{.Name}}' "$id"
    done | sort -V
}

# First only add nodes, because the surplus ones may hold the only copies of a write.
kept=("${NAMED[@]:0:count}")
wanted_extra=$((count - ${#kept[@]}))
extra=$(extra_containers | wc -l)
extra=$((extra > wanted_extra ? extra : wanted_extra))
if ((extra)); then
    docker compose up --wait --scale "node=$extra" "$@" "${kept[@]}" node
else
    docker compose up --wait "$@" "${kept[@]}"
fi

# A member may have no container, and n1 may not know a node that runs behind a partition.
known=$(kvgossip members -o plain | cut -f1 && docker compose ps --services)
surplus=()
for name in "${NAMED[@]:count}"; do
    if grep -qx "$name" <<<"$known"; then surplus+=("$name"); fi
done

total=$((${#kept[@]} + ${#surplus[@]} + extra))
if ((total > count)); then
    # The check compares only running nodes.
    ((${#surplus[@]} == 0)) || docker compose up --wait --no-deps --no-recreate "${surplus[@]}"
    if ! report=$(kvgossip check --members "$total" --wait 1m); then
        echo "$report" >&2
        echo "no node was removed, because that could lose writes: heal any partition, stop writing, and try again" >&2
        exit 1
    fi
    for container in $(extra_containers | tail -n "+$((wanted_extra + 1))"); do
        docker stop "$container" >/dev/null
        docker rm --volumes "$container" >/dev/null
    done
    for name in ${surplus[@]+"${surplus[@]}"}; do
        docker compose stop "$name"
        kvgossip forget "$name"
    done
fi
kvgossip check --members "$count" --wait 2m
