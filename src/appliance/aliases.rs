//! Finds the kernel modules for a device in `modules.alias`. busybox's modprobe compares every device with every line,
//! which takes longer than all the rest of the boot.

use std::collections::BTreeMap;

/// The lines of `modules.alias`.
#[derive(Default)]
pub struct Aliases<'a> {
    /// The patterns with their modules, by the part of the pattern before its first wildcard.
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
        let matching = candidates.filter(|(pattern, _)| matches(pattern.as_bytes(), alias.as_bytes()));
        matching.map(|(_, module)| *module).collect()
    }
}

/// Whether `text` matches a pattern with `*`, `?` and sets such as `[0-2A]`.
fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // The pattern after the last star, and the text that the star has not taken yet.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            (pattern, retry) = (rest, Some((rest, text)));
        } else if let Some((rest, later)) =
            text.split_first().and_then(|(byte, later)| Some((take(pattern, *byte)?, later)))
        {
            (pattern, text) = (rest, later);
        } else if pattern.is_empty() && text.is_empty() {
            return true;
        } else if let Some((rest, [_, later @ ..])) = retry {
            (pattern, text, retry) = (rest, later, Some((rest, later)));
        } else {
            return false;
        }
    }
}

/// The rest of the pattern, if its first element matches `byte`.
fn take(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [b'[', rest @ ..] => {
            let mut parts = rest.splitn(2, |letter| *letter == b']');
            let (set, rest) = (parts.next()?, parts.next()?);
            let is_in_range = |range: &[u8]| matches!(range, [first, b'-', last] if (*first..=*last).contains(&byte));
            (set.windows(3).any(is_in_range) || byte != b'-' && set.contains(&byte)).then_some(rest)
        }
        [b'-' | b'_', rest @ ..] => matches!(byte, b'-' | b'_').then_some(rest),
        [first, rest @ ..] => (*first == b'?' || *first == byte).then_some(rest),
        [] => None,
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
