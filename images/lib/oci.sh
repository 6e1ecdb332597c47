# shellcheck shell=bash disable=SC2154
# Writes the container image of the init without an engine. It is the stage `command` of images/Dockerfile.
# The caller has sourced licences.sh, and defines $version and SOURCE_DATE_EPOCH.

# `same_tar DIR NAME...` prints an archive that depends only on the files' names, modes and contents.
same_tar() { tar --directory "$1" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" --create "${@:2}"; }

# `add_blob LAYOUT TYPE` stores its standard input in the OCI layout, and prints its descriptor.
add_blob() {
    local sum
    cat >"$1/blob"
    sum=$(sha256sum <"$1/blob" | cut -d ' ' -f 1)
    jq --null-input --arg type "application/vnd.oci.image.$2" --arg digest "sha256:$sum" --argjson size "$(stat -c %s "$1/blob")" \
        '{mediaType: $type, $digest, $size}'
    mv "$1/blob" "$1/blobs/sha256/$sum"
}

# `add_platform LAYOUT ARCH ROOT` stores the image of ARCH, and prints the descriptors of its parts.
add_platform() {
    local layout=$1 arch=$2 root=$3 layer config manifest
    same_tar "$root" clusteros-init clusteros-wrap licences >"$root.tar"
    layer=$(gzip -9n <"$root.tar" | add_blob "$layout" layer.v1.tar+gzip)

    config=$(jq --null-input --arg architecture "$arch" --arg version "$version" --argjson date "$SOURCE_DATE_EPOCH" \
        --arg licenses "$(container_licence_label "$root/clusteros-init")" --arg layer "sha256:$(sha256sum <"$root.tar" | cut -d ' ' -f 1)" '{
            created: $date | todate, $architecture, os: "linux", rootfs: {type: "layers", diff_ids: [$layer]},
            config: {
                User: "65532:65532", StopSignal: "SIGTERM", Entrypoint: ["/clusteros-init", "--"],
                Labels: {title: "clusteros-init", $version, $licenses} | with_entries(.key |= "org.opencontainers.image.\(.)")
            }
        }' | add_blob "$layout" config.v1+json)
    manifest=$(jq --argjson config "$config" \
        '{schemaVersion: 2, mediaType: "application/vnd.oci.image.manifest.v1+json", $config, layers: [.]}' <<<"$layer" |
        add_blob "$layout" manifest.v1+json)
    jq --arg arch "$arch" --argjson config "$config" --argjson layer "$layer" \
        '{$arch, $config, $layer, manifest: (. + {platform: {architecture: $arch, os: "linux"}})}' <<<"$manifest"
}

# `write_init_image FILE WORK ARCH=ROOT...` writes an OCI archive. ROOT has the files of the image for ARCH. The tag
# VERSION is the index of all architectures, and VERSION-ARCH is one of them.
write_init_image() (
    set -e -o pipefail
    shopt -s inherit_errexit
    layout=$2/layout type=application/vnd.oci.image.index.v1+json
    mkdir -p "$layout/blobs/sha256"
    platforms=$(for pair in "${@:3}"; do add_platform "$layout" "${pair%%=*}" "${pair#*=}"; done | jq --slurp .)
    index=$(jq --arg type "$type" '{schemaVersion: 2, mediaType: $type, manifests: map(.manifest)}' <<<"$platforms" |
        add_blob "$layout" index.v1+json)

    echo '{"imageLayoutVersion": "1.0.0"}' >"$layout/oci-layout"
    jq --arg type "$type" --arg version "$version" --argjson index "$index" '
        def tag($tag): .annotations = {"org.opencontainers.image.ref.name": $tag, "io.containerd.image.name": "docker.io/library/clusteros-init:\($tag)"};
        {schemaVersion: 2, mediaType: $type, manifests: [($index | tag($version)), (.[] | .arch as $arch | .manifest | tag("\($version)-\($arch)"))]}
    ' <<<"$platforms" >"$layout/index.json"
    # Docker reads only this file, unless containerd stores its images.
    jq --arg version "$version" '
        def file: "blobs/\(.digest | sub(":"; "/"))";
        map({Config: .config | file, RepoTags: ["clusteros-init:\($version)-\(.arch)"], Layers: [.layer | file]})
    ' <<<"$platforms" >"$layout/manifest.json"
    same_tar "$layout" blobs index.json manifest.json oci-layout >"$1"
)
