#!/bin/sh
# Runs a command, or a shell, behind an emulated link that replays mahimahi.trace.
# Usage: mahimahi.sh [COMMAND...]. The far end of the link is this computer, at $MAHIMAHI_BASE.
trace=$(dirname "$0")/mahimahi.trace
echo '@LOST@' >&2
exec mm-delay @DELAY_MS@ mm-loss uplink @LOSS@ mm-loss downlink @LOSS@ \
  mm-link "$trace" "$trace" \
  --uplink-queue=droptail --uplink-queue-args=packets=@QUEUE@ \
  --downlink-queue=droptail --downlink-queue-args=packets=@QUEUE@ -- "$@"
