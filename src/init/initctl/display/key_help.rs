//! The help text for the keys of a unit.

use base::duration;
use units::unit::parser::keys::{KEYS, Key};

pub fn help() -> String {
    let width = KEYS.iter().map(|key| key.name.len()).max().unwrap_or(0);
    let mut page = String::from(
        "The unit table: /etc/cluster-os/units.toml, then /etc/cluster-os/units.d/*.toml in the order of their names.\n\
         A unit is a table [unit.NAME]. If a later file names a unit again, it changes only the keys that it contains.\n\
         The keys of a unit:\n\n",
    );
    for key in KEYS {
        let Key { name, values, default, what, .. } = key;
        page.push_str(&format!(
            "{name:width$}  {what}\n{:width$}  values: {values}\n{:width$}  default: {default}\n",
            "", ""
        ));
    }
    page.push_str("\nA duration is ");
    page.push_str(duration::SYNTAX_HINT);
    page.push_str(".\n");
    page
}
