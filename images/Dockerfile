# Two images from nothing but our own programs; images/build lays out what is copied, and needs no registry.
#
#   command   clusteros-init, clusteros-wrap and their licences; it runs one command as another user than root
#   node      a node of a cluster (the last stage, so what `docker build` makes unless told otherwise)
#
# TARGETARCH is set by buildx; the classic builder is told it by images/build.

FROM scratch AS command
ARG TARGETARCH
ARG VERSION=0
ARG LICENSES="Apache-2.0 AND MIT"
LABEL org.opencontainers.image.title="clusteros-init" \
      org.opencontainers.image.description="PID 1 for one command: reaps, forwards signals, keeps the exit status" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.licenses="${LICENSES}"
COPY ${TARGETARCH}/command/ /
USER 65532:65532
STOPSIGNAL SIGTERM
ENTRYPOINT ["/clusteros-init", "--"]

FROM scratch AS node
ARG TARGETARCH
ARG VERSION=0
LABEL org.opencontainers.image.title="cluster-os-node" \
      org.opencontainers.image.description="A node of a cluster that forms by itself: clusteros-init, WireGuard, gossip" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.licenses="Apache-2.0 AND MIT AND MPL-2.0 AND LGPL-2.1-or-later AND GPL-2.0-only"
COPY ${TARGETARCH}/root/ /
STOPSIGNAL SIGTERM
# Every unit that is wanted is up, and this node is in the mesh.
HEALTHCHECK --interval=10s --timeout=30s --start-period=2m --retries=3 CMD initctl status && node-agent status --check
ENTRYPOINT ["/usr/bin/clusteros-init"]
