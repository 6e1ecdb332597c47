#!/usr/bin/env bash
# Compares gossipd with Debian's serf agent, each cluster in its own network namespace, and prints Markdown tables. Run
# it as root on an idle machine; it takes about twenty minutes.
#
#   tests/bench/gossip/run.sh      BENCH_ROUNDS=5 BENCH_REST=30 BENCH_NODES="5 20" BENCH_JSON=FILE (the samples)
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
[ -n "${GOSSIPD:-}" ] || cargo build --release --no-default-features --features gossip --bin gossipd
host=$(rustc -vV | sed -n 's/^host: //p')
export GOSSIPD=${GOSSIPD:-${CARGO_TARGET_DIR:-$PWD/target}/$host/release/gossipd}
exec cargo test --no-default-features --features gossip --test bench-gossip -- --nocapture
