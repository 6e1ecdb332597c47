# The seconds of a wait for something that must happen eventually. check.sh and the Kubernetes bed source this file.
# shellcheck shell=bash disable=SC2034

# The same as kit::EVENTUALLY.
generous=600
# For what takes minutes on an idle host: an install or an upgrade of emulated machines, or a long timer of the product.
very_generous=1800
