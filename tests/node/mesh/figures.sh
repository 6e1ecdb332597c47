#!/usr/bin/env bash
# Measures the cost of configuring peers with our code, wg and wg-quick, in a QEMU guest with the kernel's WireGuard,
# and writes the samples to BENCH_JSON. `tests/bench/run wg` calls it, and prints the tables. It takes about twenty
# minutes on an idle host.
#
#   images/appliance/build && tests/node/mesh/figures.sh      BENCH_PEERS="1000 10000" BENCH_ROUNDS="3 1" BENCH_JSON=FILE
set -euo pipefail
export BENCH_PROFILE=${BENCH_PROFILE:-sim} BENCH_PEERS=${BENCH_PEERS:-1000 10000} BENCH_ROUNDS=${BENCH_ROUNDS:-3 1} GUEST_LIMIT=${GUEST_LIMIT:-3600}
"$(dirname "${BASH_SOURCE[0]}")/machine.sh" figures:: |
    tee >(grep '^{"program"' | tr -d '\r' >"${BENCH_JSON:-/dev/null}") | grep '^|'
