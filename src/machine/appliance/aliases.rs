//! Finds the kernel modules for a device in `modules.alias`. busybox's modprobe compares every device with every line,
//! which takes longer than all the rest of the boot.

use std::collections::BTreeMap;

use base::text::pattern::matches_pattern_by;

/// The lines of `modules.alias`.
#[derive(Default)]
pub struct Aliases<'a> {
    /// Each pattern with its module. The key is the part of the pattern before its first wildcard, dash or underscore.
    by_prefix: BTreeMap<&'a str, Vec<(&'a str, &'a str)>>,
}

impl<'a> Aliases<'a> {
    /// Parses lines of the form `alias PATTERN MODULE`.
    pub fn parse(text: &'a str) -> Aliases<'a> {
        let mut aliases = Aliases::default();
        for (pattern, module) in text.lines().filter_map(|line| line.strip_prefix("alias ")?.rsplit_once(' ')) {
            // A dash and an underscore are the same in an alias, so the prefix ends before either.
            let prefix = pattern.split(['*', '?', '[', '-', '_']).next().unwrap_or_default();
            aliases.by_prefix.entry(prefix).or_default().push((pattern, module));
        }
        aliases
    }

    /// The modules that can drive the device with this alias.
    pub fn modules(&self, alias: &str) -> Vec<&'a str> {
        let prefixes = (0..=alias.len()).filter_map(|length| alias.get(..length));
        let candidates = prefixes.filter_map(|prefix| self.by_prefix.get(prefix)).flatten();
        let is_same = |wanted, letter| wanted == letter || matches!((wanted, letter), ('-' | '_', '-' | '_'));
        let matching = candidates.filter(|(pattern, _)| matches_pattern_by(pattern, alias, is_same));
        matching.map(|(_, module)| *module).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Aliases;

    #[test]
    fn a_device_gets_every_module_whose_pattern_fits() {
        let aliases = Aliases::parse(
            "# Aliases extracted from modules themselves.\nalias mmc:block mmc_block\nalias acpi*:PNP0C0C:* button\n\
             alias pci:v00008086d00002922sv*sd*bc*sc*i* ahci\nalias pci:v*d*sv*sd*bc01sc06i01* any_ahci\n\
             alias usb:v0BDAp8153d[0-24]???dc* r8152\nalias platform:iTCO_wdt iTCO_wdt\nalias scsi:t-0x00* sd_mod\n",
        );

        for (alias, modules) in [
            ("mmc:block", &["mmc_block"][..]),
            ("mmc:blocks", &[]),
            ("acpi:LNXPWRBN:PNP0C0C:", &["button"]),
            ("pci:v00008086d00002922sv00001AF4sd00001100bc01sc06i01", &["any_ahci", "ahci"]),
            ("pci:v00008086d00002923sv00001AF4sd00001100bc01sc06i00", &[]),
            ("usb:v0BDAp8153d1000dc00", &["r8152"]),
            ("usb:v0BDAp8153d4000dc00", &["r8152"]),
            ("usb:v0BDAp8153d3000dc00", &[]),
            ("platform:iTCO-wdt", &["iTCO_wdt"]),
            ("scsi:t-0x00", &["sd_mod"]),
            ("dmi:svnKüche", &[]),
        ] {
            assert_eq!(aliases.modules(alias), modules, "{alias}");
        }
    }
}
