#!/usr/bin/env bash
# Partition the running cluster of docker/compose.yaml. Only the peer network is affected, so clients still reach every node.
#
#   docker/partition.sh cut n1,n2 n3,n4,n5     drop all packets between the groups
#   docker/partition.sh cut n1,n2              partition these nodes from all others
#   docker/partition.sh cut --one-way n1 n2    drop packets from n1 to n2, but not from n2 to n1
#   docker/partition.sh cut --disconnect n3    detach one node from the network (docker network disconnect)
#   docker/partition.sh heal                   remove all partitions
#   docker/partition.sh status                 show whose packets each node drops, and how many it has dropped
#
# Name a node by its service (n1), its service and number (node.2), or its container; `node` means all containers of that
# service. The script adds iptables rules in the containers' network namespaces, so a restarted container loses them. Each
# cut replaces the previous one. Requires root, nsenter and iptables on the Docker host.
# The Compose project is $COMPOSE_PROJECT_NAME. The default is `kvgossip` (the top-level compose.yaml) if that is running,
# and otherwise `docker` (docker/compose.yaml).
set -euo pipefail

CHAIN=KVGOSSIP_CUT

fail() { echo "partition: $*" >&2; exit 1; }
usage() { sed -n '/^#   docker/s/^# //p' "$0" >&2; exit 2; }

declare -a ids=() names=()
declare -A label=() pid=() address=()

default_project() {
    if [ -n "$(docker ps --quiet --filter label=com.docker.compose.project=kvgossip)" ]; then echo kvgossip; else echo docker; fi
}

read_cluster() { # Find the running node containers and their addresses on the peer network.
    local id service number pid_and_networks name
    network=$(docker network ls --quiet --no-trunc --filter "label=com.docker.compose.project=$PROJECT" \
        --filter label=com.docker.compose.network=peers)
    [ -n "$network" ] || fail "project $PROJECT has no peer network; start it, or set COMPOSE_PROJECT_NAME to another project"
    while IFS='|' read -r id name service number pid_and_networks; do
        case $service in n[0-9]* | node) ;; *) continue ;; esac
        label[$id]=$service
        [ "$service" != node ] || label[$id]=$service.$number
        pid[$id]=${pid_and_networks%% *}
        address[$id]=$(awk -v RS=' ' -F= -v network="$network" '$1 == network { print $2 }' <<<"${pid_and_networks#* } ")
        ids+=("$id")
        names+=("${label[$id]}")
    done < <(docker ps --quiet --no-trunc --filter "label=com.docker.compose.project=$PROJECT" |
        xargs --no-run-if-empty docker inspect --format '{{.Id}}|{{.Name}}|{{index .Config.Labels "com.docker.compose.service"}}|{{index .Config.Labels "com.docker.compose.container-number"}}|{{.State.Pid}}{{range .NetworkSettings.Networks}} {{.NetworkID}}={{.IPAddress}}{{end}}' |
        sort -t'|' -k3,3V -k4,4n)
    [ ${#ids[@]} -gt 0 ] || fail "project $PROJECT has no running nodes"
}

find_nodes() { # Print the IDs of the containers that match a name, one per line.
    local word=$1 id found=
    for id in "${ids[@]}"; do
        if [ "${label[$id]}" = "$word" ] || [ "${label[$id]%.*}" = "$word" ] || [[ $id == "$word"* && ${#word} -ge 6 ]] ||
            [ "$(docker inspect --format '{{.Name}}' "$id")" = "/$word" ]; then
            echo "$id"
            found=1
        fi
    done
    [ -n "$found" ] || fail "node $word is not running in project $PROJECT; the running nodes are$(printf ' %s' "${names[@]}")"
}

find_group() {
    local word
    for word in ${1//,/ }; do find_nodes "$word"; done
}

in_namespace() { # Run a command in a container's network namespace.
    local id=$1
    shift
    nsenter --target "${pid[$id]}" --net "$@"
}

drop_packets() { # Make the first container drop all packets from the others.
    local id=$1 other rules
    shift
    rules=$(for other in "$@"; do
        [ -z "${address[$other]}" ] || echo "-A $CHAIN -s ${address[$other]} -j DROP"
    done)
    in_namespace "$id" iptables -w -C INPUT -j "$CHAIN" 2>/dev/null || in_namespace "$id" sh -c "iptables -w -N $CHAIN && iptables -w -I INPUT -j $CHAIN"
    in_namespace "$id" iptables-restore -w --noflush <<<"*filter
$rules
COMMIT"
}

clear_rules() {
    local id
    for id in "${ids[@]}"; do
        if in_namespace "$id" iptables -w -C INPUT -j "$CHAIN" 2>/dev/null; then
            in_namespace "$id" sh -c "iptables -w -D INPUT -j $CHAIN && iptables -w -F $CHAIN && iptables -w -X $CHAIN"
        fi
    done
}

cut() {
    local direction=both
    case ${1:-} in
        --one-way) direction=one; shift ;;
        --disconnect)
            [ $# = 2 ] || usage
            disconnect "$2"
            return
            ;;
        -*) usage ;;
    esac
    [ $# -ge 1 ] || usage
    [ "$direction" = both ] || [ $# = 2 ] || usage
    local -a groups=()
    local -A group_of=()
    local word id members number=0
    for word in "$@"; do
        members=$(find_group "$word")
        groups+=("$members")
        for id in $members; do
            [ -z "${group_of[$id]:-}" ] || fail "${label[$id]} is named twice"
            group_of[$id]=$number
        done
        number=$((number + 1))
    done
    if [ $# = 1 ]; then
        groups+=("$(for id in "${ids[@]}"; do [ -n "${group_of[$id]:-}" ] || echo "$id"; done)")
        [ -n "${groups[1]}" ] || fail "$1 is the whole cluster; leave at least one node for the other side"
    fi
    clear_rules
    local receivers senders
    for receivers in "${!groups[@]}"; do
        for senders in "${!groups[@]}"; do
            [ "$receivers" != "$senders" ] || continue
            [ "$direction" = both ] || [ "$receivers" = 1 ] || continue
            # shellcheck disable=SC2086  # split the list of IDs into arguments
            for id in ${groups[$receivers]}; do drop_packets "$id" ${groups[$senders]}; done
        done
    done
}

disconnect() {
    local id
    id=$(find_nodes "$1")
    [ "$(wc -l <<<"$id")" = 1 ] || fail "$1 matches several nodes, but --disconnect takes only one"
    docker network disconnect "$network" "$id"
}

reconnect() { # Reattach a container with its advertised address, to which the node is still bound.
    local id=$1 own
    own=$(docker exec "$id" kvgossip members -o plain | awk -F'\t' '$3 == "itself" { sub(/:[0-9]+$/, "", $9); print $9 }')
    docker network connect --ip "$own" --alias peers --alias "${label[$id]%.*}" "$network" "$id" ||
        fail "${label[$id]} cannot get its address $own back; connect it to the network manually and restart it"
}

heal() {
    local id
    clear_rules
    for id in "${ids[@]}"; do
        [ -n "${address[$id]}" ] || reconnect "$id"
    done
}

status() {
    local id other listed dropped blocked
    for id in "${ids[@]}"; do
        if [ -z "${address[$id]}" ]; then
            echo "${label[$id]}: disconnected"
            continue
        fi
        listed=$(in_namespace "$id" iptables -w -n -v -x -L "$CHAIN" 2>/dev/null || true)
        blocked=$(for other in "${ids[@]}"; do
            ! grep -qwF -- "${address[$other]:-nowhere}" <<<"$listed" || printf ' %s' "${label[$other]}"
        done)
        dropped=$(awk '$3 == "DROP" { sum += $1 } END { print sum + 0 }' <<<"$listed")
        if [ -n "$blocked" ]; then
            echo "${label[$id]}: drops packets from$blocked ($dropped packets dropped)"
        else
            echo "${label[$id]}: connected"
        fi
    done
}

case ${1:-} in cut | heal | status) ;; *) usage ;; esac
[ "$(id -u)" = 0 ] || fail "this script must run as root to change the containers' iptables rules"
for program in docker nsenter iptables; do
    command -v "$program" >/dev/null || fail "$program is not installed on this host"
done
PROJECT=${COMPOSE_PROJECT_NAME:-$(default_project)}
read_cluster
"$@"
