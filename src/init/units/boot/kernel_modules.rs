//! Parses the list of wanted kernel modules, and finds their files and the order in which to load them.

use std::collections::{BTreeMap, BTreeSet};

/// One line of /etc/cluster-os/modules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleSpec {
    /// The module's name, or the path of its file if it starts with `/`.
    pub name: String,
    /// Its parameters, as `key=value` separated by spaces.
    pub parameters: String,
}

/// Parses /etc/cluster-os/modules. Each line has a name or an absolute path, then parameters; `#` starts a comment.
pub fn wanted(text: &str) -> Vec<ModuleSpec> {
    let parse_line = |line: &str| {
        let line = line.split('#').next().unwrap_or_default().trim();
        let (name, parameters) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        (!name.is_empty()).then(|| ModuleSpec { name: name.to_owned(), parameters: parameters.trim().to_owned() })
    };
    text.lines().filter_map(parse_line).collect()
}

/// The index that depmod wrote for one kernel release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Index {
    /// Maps the name of a module to its file.
    files: BTreeMap<String, String>,
    /// Maps a file to the files that it depends on. The last of them is to be loaded first.
    dependencies: BTreeMap<String, Vec<String>>,
    built_in: BTreeSet<String>,
}

impl Index {
    /// Parses modules.dep (`FILE: FILE FILE ...`) and modules.builtin (one `FILE` a line).
    pub fn parse(dep: &str, builtin: &str) -> Index {
        let mut index = Index { built_in: builtin.lines().filter_map(name).collect(), ..Index::default() };
        for line in dep.lines() {
            let Some((file, dependencies)) = line.split_once(':') else { continue };
            let Some(name) = name(file) else { continue };
            index.files.insert(name, file.to_owned());
            index.dependencies.insert(file.to_owned(), dependencies.split_whitespace().map(str::to_owned).collect());
        }
        index
    }

    /// The files to load for `module`: dependencies first, the module itself last. The list is empty if the module is
    /// built into the kernel, and `None` if the index does not have it. Paths are those of modules.dep: relative to
    /// /lib/modules/RELEASE, or absolute.
    pub fn order(&self, module: &str) -> Option<Vec<&str>> {
        let module = canonical(module);
        let Some((file, _)) = self.files.get(&module).and_then(|file| self.dependencies.get_key_value(file)) else {
            return self.built_in.contains(&module).then(Vec::new);
        };

        let mut order: Vec<&str> = Vec::new();
        let mut seen = BTreeSet::new();
        // Each entry is a file, and whether its dependencies are already in `order`. `seen` ends the loop if a damaged
        // index contains a cycle.
        let mut todo = vec![(file.as_str(), false)];
        while let Some((file, has_dependencies_listed)) = todo.pop() {
            if has_dependencies_listed {
                order.push(file);
            } else if seen.insert(file) {
                todo.push((file, true));
                todo.extend(self.dependencies.get(file).into_iter().flatten().map(|file| (file.as_str(), false)));
            }
        }

        Some(order)
    }
}

/// The name of a module from the path of its file: without directories, `.ko` and the suffix of a compressor. Dashes
/// become underscores, as in the kernel.
fn name(file: &str) -> Option<String> {
    let (name, suffix) = file.trim().rsplit('/').next()?.split_once(".ko")?;
    matches!(suffix, "" | ".xz" | ".zst" | ".gz").then(|| canonical(name))
}

fn canonical(name: &str) -> String {
    name.replace('-', "_")
}

#[cfg(test)]
mod tests {
    use super::{Index, ModuleSpec, wanted};

    #[test]
    fn a_list_of_modules() {
        let one = |name: &str, parameters: &str| ModuleSpec { name: name.into(), parameters: parameters.into() };
        assert_eq!(
            wanted("# wire\nwireguard\n\n  virtio-net  # the card\ndummy numdummies=0  x=1\n/lib/modules/6.1/a.ko\n"),
            [
                one("wireguard", ""),
                one("virtio-net", ""),
                one("dummy", "numdummies=0  x=1"),
                one("/lib/modules/6.1/a.ko", ""),
            ]
        );
    }

    /// As in Debian: 6.1 has plain modules, 6.12 compressed ones.
    const DEP: &str = "\
kernel/drivers/net/wireguard/wireguard.ko: kernel/net/ipv4/udp_tunnel.ko kernel/net/ipv6/ip6_udp_tunnel.ko \
kernel/arch/x86/crypto/curve25519-x86_64.ko kernel/lib/crypto/libchacha20poly1305.ko kernel/lib/crypto/libchacha.ko
kernel/lib/crypto/libchacha20poly1305.ko: kernel/lib/crypto/libchacha.ko
kernel/lib/crypto/libchacha.ko:
kernel/net/ipv4/udp_tunnel.ko:
kernel/net/ipv6/ip6_udp_tunnel.ko: kernel/net/ipv4/udp_tunnel.ko
kernel/arch/x86/crypto/curve25519-x86_64.ko:
kernel/drivers/net/tun.ko.xz:
kernel/a.ko: kernel/b.ko
kernel/b.ko: kernel/a.ko
";

    #[test]
    fn dependencies_come_first() {
        let index = Index::parse(DEP, "kernel/net/ipv6/ipv6.ko\nkernel/fs/overlay-fs.ko\n");
        let order = index.order("wireguard").expect("known");
        let at = |end: &str| order.iter().position(|file| file.ends_with(end)).expect(end);
        assert_eq!(order.len(), 6, "{order:?}");
        assert_eq!(at("/wireguard.ko"), 5);
        assert!(at("/udp_tunnel.ko") < at("/ip6_udp_tunnel.ko"));
        assert!(at("/libchacha.ko") < at("/libchacha20poly1305.ko"));
        assert_eq!(index.order("tun"), Some(vec!["kernel/drivers/net/tun.ko.xz"]));
        assert_eq!(index.order("curve25519_x86_64").expect("known").len(), 1, "dash or underscore");
    }

    #[test]
    fn built_in_unknown_and_cyclic_modules_are_told_apart() {
        let index = Index::parse(DEP, "kernel/net/ipv6/ipv6.ko\nkernel/fs/overlay-fs.ko\n");
        assert_eq!(index.order("ipv6"), Some(Vec::new()));
        assert_eq!(index.order("overlay_fs"), Some(Vec::new()));
        assert_eq!(index.order("nothing"), None);
        assert_eq!(index.order("a"), Some(vec!["kernel/b.ko", "kernel/a.ko"]), "a circle ends");
        assert_eq!(Index::parse("garbage\n\0:\n", "").order("garbage"), None);
    }
}
