# Makes the CycloneDX SBOM of a disk image from its lists of packages and crates. inventory.sh passes the arguments.
# images/release takes the libraries from it that cargo does not know.

def lines: split("\n")[] | select(. != "" and (startswith("#") | not));
def source($url): {type: "source-distribution", url: $url};

# Debian's names of licences are not those of SPDX.
def licences($package):
    [$ARGS.named.licences // "" | lines | split("\t") | select(.[0] == $package and .[1] != "") | {license: {name: .[1]}}];

# Trivy reads a source package only from these properties. It joins the epoch and the revision to the version again.
def trivy_source:
    {SrcName: .[0]} + (.[1] | capture("^((?<SrcEpoch>[0-9]+):)?(?<SrcVersion>.+?)(-(?<SrcRelease>[^-]+))?$"))
    | [to_entries[] | select(.value) | {name: "aquasecurity:trivy:\(.key)", value}];

# Debian's advisories name source packages, which other scanners take from the qualifier `upstream`. The source of a
# signed kernel or boot loader has only signatures, and the advisories name the one that it was built with.
def package:
    split("\t") as [$name, $number, $arch, $list]
    | ($list | split(",") | map(split("="))) as $sources
    | (if $sources[0][0] | test("-signed(-|$)") then $sources[1] // $sources[0] else $sources[0] end) as $upstream
    | {
        type: "library", name: $name, version: $number, licenses: licences($name), properties: $upstream | trivy_source,
        purl: @uri "pkg:deb/debian/\($name)@\($number)?arch=\($arch)&distro=debian-13&upstream=\($upstream | join("@"))",
        externalReferences: [$sources[] | source(@uri "https://snapshot.debian.org/package/\(.[0])/\(.[1])/")]
    };

# Old crates write a slash for OR.
def crate:
    capture("^(?<name>[^ ]+) (?<version>[^:]+): (?<licence>.*)")
    | {
        type: "library", name, version,
        purl: @uri "pkg:cargo/\(.name)@\(.version)",
        licenses: [.licence | select(. != "see its files") | {expression: gsub(" */ *"; " OR ")}],
        externalReferences: [source(@uri "https://crates.io/crates/\(.name)/\(.version)")]
    };

def rust:
    {
        type: "library", name: "rust-std", version: ., licenses: [{expression: "MIT OR Apache-2.0"}],
        purl: @uri "pkg:github/rust-lang/rust@\(.)#library",
        externalReferences: [source(@uri "https://github.com/rust-lang/rust/tree/\(.)/library")]
    };

def unknown_libraries:
    select(contains("# unknown: "))
    | {type: "library", name: ("glibc", "libgcc"), description: "linked into prebuilt programs; the version is unknown"};

{
    bomFormat: "CycloneDX", specVersion: "1.6", version: 1,
    # Trivy takes one of two operating systems at random, and refuses the type `firmware`.
    metadata: {component: {type: "container", name: "clusteros", version: $version}},
    components: [
        {type: "operating-system", name: "debian", version: "13"},
        ($packages | lines | package),
        ($packages | unknown_libraries),
        ($rust | lines | rust),
        ($crates | lines | crate),
        ($k3s | select(. != "") | {type: "application", name: "k3s", hashes: [{alg: "SHA-256", content: .}]})
    ]
}
