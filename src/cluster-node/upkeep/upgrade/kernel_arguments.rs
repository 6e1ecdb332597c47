//! The kernel arguments that node.yaml adds to those of an image.
//!
//! A boot entry has them after a word with their number, as in `clusteros.arguments=2 nomodeset pci=nomsi`. So the
//! kernel's command line tells which arguments have booted the machine, and only those get into a good entry.

const COUNT_PREFIX: &str = "clusteros.arguments=";

/// The text that a boot entry appends to the command line; `None` without arguments.
pub fn marked(arguments: &[String]) -> Option<String> {
    if arguments.is_empty() {
        return None;
    }
    Some(format!("{COUNT_PREFIX}{} {}", arguments.len(), arguments.join(" ")))
}

/// The added arguments on a kernel's command line.
pub fn added(command_line: &str) -> Vec<String> {
    let mut words = command_line.split_whitespace();
    let count = words.find_map(|word| word.strip_prefix(COUNT_PREFIX)?.parse().ok());
    words.take(count.unwrap_or(0)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::{added, marked};

    #[test]
    fn only_the_added_arguments_are_read_back() {
        for arguments in [vec![], vec!["quiet".to_owned(), "console=ttyS1,9600".to_owned()]] {
            let line = format!("quiet {} initrd=x\n", marked(&arguments).unwrap_or_default());
            assert_eq!(added(&line), arguments);
        }
    }
}
