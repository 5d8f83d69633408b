#!/usr/bin/env bash
# Replays trace.csv with tc netem on a link between two new network namespaces.
#
#   netem.sh [--far 'COMMAND'] COMMAND [ARGUMENT...]
#
# COMMAND runs at the near end (10.77.0.1), and the --far command at the far end (10.77.0.2).
# The trace starts with COMMAND and plays in a loop. The script exits with COMMAND's exit code.
# Requires Linux with sch_netem, bash 5, iproute2 and util-linux. Root is needed only if user
# namespaces are disabled. The host's network configuration is not changed.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
trace=$(dirname "$0")/trace.csv
limit=@LIMIT@ # packets in flight plus packets in the queue

fail() { echo "netem.sh: $*" >&2; exit 2; }

if [ "${1:-}" != --inside ]; then
  case ${1:---help} in -h | --help) sed -n '2,9s/^# \{0,1\}//p' "$0"; exit 0 ;; esac
  [ "$(uname)" = Linux ] || fail 'netem requires Linux: use a virtual machine, or sky-path.cc'
  [ -n "${EPOCHREALTIME:-}" ] || fail 'bash 5 or later is needed'
  [ -r "$trace" ] || fail "cannot read $trace"
  for program in ip tc unshare nsenter; do
    command -v $program >/dev/null || fail "$program is missing: install iproute2 and util-linux"
  done
  own=(--net)
  unshare "${own[@]}" true 2>/dev/null || own+=(--user --map-root-user)
  unshare "${own[@]}" true 2>/dev/null || fail 'cannot create a network namespace: use sudo'
  exec unshare "${own[@]}" bash "$0" --inside "$@"
fi

shift
server=
if [ "${1:-}" = --far ]; then server=${2:-}; shift 2 || true; fi
[ $# -gt 0 ] || fail 'give the command to run at the near end'

set -m # give each job its own process group, so that the trap can kill all of it
trap 'for job in $(jobs -p); do kill -- -"$job" 2>/dev/null || true; done' EXIT
unshare --net sleep infinity &
holder=$!
while [ "$(readlink /proc/$holder/ns/net)" = "$(readlink /proc/$$/ns/net)" ]; do sleep 0.01; done
near() { "$@"; }
far() { nsenter --target $holder --net "$@"; }

# One line for each step: microseconds since the start, and the settings from then on.
steps=$(LC_ALL=C awk -F, -v limit=$limit 'NR > 1 && NF >= 4 {
  printf "%.0f delay %.0fus rate %.0fbit loss %.4f%% limit %d\n", $1 * 1e6, $2 * 1e3, $3 * 1e6, $4 * 100, limit
}' "$trace")
read -r _ first <<<"$steps"
length_us=$(awk 'NR == 2 {step = $1} END {printf "%.0f", $1 + step}' <<<"$steps")

ip link add name sky address 02:00:00:00:00:01 type veth \
  peer name sky address 02:00:00:00:00:02 netns $holder
for side in near:1:2 far:2:1; do
  IFS=: read -r end own other <<<"$side"
  $end ip address add "10.77.0.$own/24" dev sky
  $end ip link set lo up
  $end ip link set sky gso_max_segs 1 up # with GSO, netem would treat up to 64 kB as one packet
  $end ip neighbour add "10.77.0.$other" lladdr "02:00:00:00:00:0$other" dev sky
  $end tc qdisc add dev sky root netem $first ||
    fail 'this kernel has no netem: try sudo modprobe sch_netem'
done

replay() {
  exec 3> >(near tc -batch -) 4> >(far tc -batch -) 5<> <(:)
  local start_us=${EPOCHREALTIME/[.,]/} at_us settings wait_us pause
  for (( ; ; start_us += length_us)); do
    while read -r at_us settings; do
      wait_us=$((start_us + at_us - ${EPOCHREALTIME/[.,]/}))
      if ((wait_us > 0)); then
        printf -v pause '%d.%06d' $((wait_us / 1000000)) $((wait_us % 1000000))
        read -r -t "$pause" -u 5 || true # sleeps without starting a process
      fi
      echo "qdisc change dev sky root netem $settings" >&3
      echo "qdisc change dev sky root netem $settings" >&4
    done <<<"$steps"
  done
}

if [ -n "$server" ]; then
  far bash -c "$server" </dev/null &
  sleep 1 # give the server time to start listening
fi
replay &
set +m
"$@"
