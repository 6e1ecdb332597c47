//! The settings below `roles.capabilities`. 0.1.0c and earlier versions accept any key and value there, so an owner may
//! have used a setting's name for something else. A value that does not have the setting's form is therefore ignored,
//! with a warning.

use crate::reader::{Field, Fields, Reader};

/// The setting `name` of the section `roles`. It has no value unless `is_ours` accepts its form.
pub(crate) fn setting<'a>(roles: &Field<'a>, name: &str, is_ours: impl Fn(&Field) -> bool) -> Field<'a> {
    let field = roles.child("capabilities").child(name);
    if is_ours(&field) { field } else { Field { node: None, ..field } }
}

/// The field that sets the single value `name`. The top level takes precedence over the `stored` form.
pub(crate) fn written<'a>(sections: &Fields<'a>, name: &str, stored: fn(&Field<'a>) -> Field<'a>) -> Field<'a> {
    let field = sections.get(name);
    if field.node.is_some() { field } else { stored(&sections.get("roles")) }
}

/// A setting that is a section with at least one of these keys.
pub(crate) fn section<'a>(roles: &Field<'a>, name: &str, keys: &[&str]) -> Field<'a> {
    setting(roles, name, |field| field.entries().iter().any(|entry| keys.contains(&entry.key.as_str())))
}

/// The setting that makes a node ephemeral.
pub(crate) fn ephemeral<'a>(roles: &Field<'a>) -> Field<'a> {
    setting(roles, "ephemeral", |field| Reader::default().boolean(field).is_some())
}

/// The setting that opens the API of Kubernetes on the outer interfaces.
pub(crate) fn open_api<'a>(roles: &Field<'a>) -> Field<'a> {
    setting(roles, "open_api", |field| Reader::default().boolean(field).is_some())
}

#[cfg(test)]
mod tests {
    use crate::NodeYaml;

    #[test]
    fn the_owners_own_values_are_only_warnings_and_are_written_back() {
        for entry in [
            "ephemeral: 20GB",
            "ephemeral: [a]",
            "alerts: true",
            "alerts: {email: root}",
            "upgrade: manual",
            "virtual_ip: true",
            "virtual_ip: 192.168.1.50/24",
            "virtual_ip: 127.0.0.1",
        ] {
            let file = NodeYaml::parse(format!("roles: {{capabilities: {{{entry}}}}}").as_bytes());
            assert_eq!(file.mistakes, [], "{entry}");
            assert!(matches!(&file.warnings[..], [one] if one.invalid.cause.starts_with("ignored")), "{entry}");

            let roles = &file.config.roles;
            assert!(!roles.is_ephemeral(), "{entry}");
            assert_eq!(roles.virtual_ip(), None, "{entry}");
            assert_eq!(file.config.alerts().url, None, "{entry}");
            assert!(NodeYaml::parse(file.config.text().unwrap().as_bytes()).config == file.config, "{entry}");
        }
    }

    #[test]
    fn a_wrong_value_in_one_of_our_sections_is_a_mistake() {
        assert_eq!(NodeYaml::parse(b"roles: {capabilities: {alerts: {url: nowhere}}}").mistakes.len(), 1);
    }
}
