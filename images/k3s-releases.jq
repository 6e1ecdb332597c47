# The decisions about the list of k3s's releases, for images/k3s-releases and the version of a disk image.

# Makes [36, 2, 1] of v1.36.2+k3s1, and nothing of a release candidate or any other value.
def parts: strings | capture("\\Av1\\.(?<a>[0-9]+)\\.(?<b>[0-9]+)\\+k3s(?<c>[0-9]+)\\z") | [.a, .b, .c | tonumber];
def minor: parts[0];
def refuse: "k3s: \(.)\n" | halt_error(1);

# Takes the answer of the channel server, and gives the supported versions and the default. The server's channels have
# pointed at old versions, at other minor versions and at release candidates. So each version counts for its own minor
# version, whichever channel names it, and those of the $earlier list count too.
#
# k3s releases the patches of all minor versions together, and moves the channel stable to them when they have proven
# themselves. Until then the stable minor version stays at that channel's release, and the others stay as they were.
def supported($earlier):
    [.data[]? | select(.id | strings | contains("testing") | not)] as $channels
    | [$channels[].latest | select(parts)] as $offered
    | [($channels[] | select(.id == "stable").latest), $earlier.releases[]?.version | select(parts)] as $proven
    | ([($channels[] | select(.id == "stable").latest), $earlier.default | minor] | max) as $stable
    | ([$proven[] | select(minor == $stable) | parts] | max) as $cap
    | (if any($offered[]; minor == $stable and parts > $cap) then $proven | map(minor) else [] end) as $held
    | ($proven + ($offered | map(select(minor | IN($held[]) | not))) | group_by(minor) | map(max_by(parts))) as $newest
    | if $stable == null then "the channel stable names no release" | refuse else . end
    | if ($newest[-1] | minor) > $stable + 2 then "the channel stable names 1.\($stable), although \($newest[-1]) is released" | refuse else . end
    | ([$stable - (1, 2)] - ($newest | map(minor))) as $missing
    | if $missing != [] then "no channel names a release of 1.\($missing[0])" | refuse else . end
    | {default: $newest[] | select(minor == $stable), versions: $newest | map(select(minor >= $stable - 2))};

# Takes the documents of a file, and gives its list with only the known keys, or false if it is none.
def checked:
    def binary: {source, sha256};
    def is_binary: (.source | test("\\A\\S+\\z")) and (.sha256 | test("\\A[0-9a-f]{64}\\z"));
    (try (
        select(length == 1)[0]
        | {default, releases: [.releases[] | {version, binaries: .binaries | {amd64: .amd64 | binary, arm64: .arm64 | binary}}]}
        | select(all(.releases[]; [.version | parts] != [] and all(.binaries[]; is_binary)))
        | select(.default as $default | any(.releases[]; .version == $default))
    )) // false;

# A number that rises with each newer release in a list. A newer default outweighs the minor version that it pushes out.
def rank: (.default | minor) * 1000 + ([.releases[].version | parts | .[1] * 10 + .[2]] | add);
