#!/bin/sh
# Readiness probe: /readyz succeeds, and this node's replicas have caught up since it started.
#
# Kubernetes stops the next pod as soon as this one is ready, so /readyz alone could lose the quorum. `jindou cluster wait` is
# too strict: while one node is down, no restarted pod would receive traffic.
set -eu

# /tmp outlives the container, so the name includes the start time of the node's process.
progress=/tmp/in-sync.$(cut -d ' ' -f 22 /proc/1/stat)
passes=$(cat "$progress" 2>/dev/null || true)

fail() {
  echo "$1"
  exit 1
}

# Usage: get PATH [TOKEN]. Sets $body. wget would show the token in the process list.
get() {
  response=$(printf 'GET %s HTTP/1.0\r\ntoken: %s\r\n\r\n' "$1" "${2:-}" | nc -w 4 127.0.0.1 5001) || true
  body=$(printf '%s\n' "$response" | tail -n 1)
  case $response in
    HTTP/1.?\ 200*) ;;
    *) fail "GET $1 failed: $body" ;;
  esac
}

# An operator creates this file to stop traffic to a node before removing it.
[ ! -e /tmp/unready ] || fail "/tmp/unready exists"

if [ "$passes" = "done" ]; then
  get /readyz
  exit
fi
rm -f "$progress"

get /readyz
case $body in
  *"may not vote yet"*) fail "catching up: replicas may not vote yet" ;;
esac

# A new leader takes 3 s to report a lagging replica, so three consecutive probes must agree. An unavailable group may be
# waiting for this node's replica, so it holds up the next restart for a minute.
case $body in
  *'"unavailable_groups"'*) needed=20 ;;
  *) needed=3 ;;
esac

get /cluster/info "$(tr -d '\r\n' <"$WK_MANAGERTOKEN_FILE")"
# If a leader's report times out, as on a link that is saturated by replication, its groups list no leader and no lagging replicas.
if [ "$needed" = 3 ] && printf '%s\n' "$body" | sed 's/.*"slots"://' | grep -o '[{][^}]*' | grep -qv '"leader"'; then
  fail "catching up: a leader has not reported its replicas"
fi
# The metadata group has permanent learners.
if printf '%s\n' "$body" | sed -E 's/("metadata":[^}]*)"learners"/\1/' |
  grep -Eq "\"(lagging|empty|learners)\":\[([0-9]+,)*${WK_CLUSTER_NODEID}[],]"; then
  fail "catching up: replicas are behind their leaders"
fi

# The count restarts when groups become available, because only then do their replicas catch up.
case $passes in
  "$needed":*) passes=$((${passes#*:} + 1)) ;;
  *) passes=1 ;;
esac
echo "$needed:$passes" >"$progress"
[ "$passes" -ge "$needed" ] || fail "confirming that replicas are in sync: $passes of $needed probes"
echo "done" >"$progress"
