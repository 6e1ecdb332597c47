//! `kernel_arguments:` of node.yaml: what a machine adds to the command line of its kernel.

use crate::Invalid;
use crate::reader::{Field, Reader};

pub const KEY: &str = "kernel_arguments";
/// The argument for which `gpu: true` stands.
pub const GPU_ARGUMENT: &str = "clusteros.gpu";
/// The room in a boot entry, which is one sector.
const MAX_BYTES: usize = 220;
/// The arguments that the image sets itself. With another value a trial boot might never end.
const RESERVED: [&str; 5] = ["init", "rdinit", "initrd", "panic", "--"];

/// Reads a text or a list. Only white space separates arguments, because many of them have a comma.
pub(super) fn read(reader: &mut Reader, field: &Field, has_gpu: bool) -> Vec<String> {
    let mut arguments = Vec::new();
    let items = field.items();
    // In `[console=ttyS1,9600]` YAML splits at the comma: an item with `=` is then followed by one on the same line.
    let mut neighbours = items.iter().zip(items.iter().skip(1));
    let has_split_value = neighbours
        .any(|(first, next)| first.line == next.line && first.scalar().is_some_and(|text| text.contains('=')));
    if has_split_value {
        let remedy = "write the arguments without brackets, as in 'console=ttyS1,9600 nomodeset'";
        reader.report(field, Invalid::new("in brackets, a comma would cut a value in two", remedy));
        return arguments;
    }

    for item in items {
        for word in reader.text(&item).unwrap_or_default().split_whitespace() {
            let Some(valid) = reader.check(&item, argument(word)) else { break };
            arguments.push(valid);
        }
    }

    let room = if has_gpu { MAX_BYTES - GPU_ARGUMENT.len() - 1 } else { MAX_BYTES };
    if arguments.join(" ").len() > room {
        reader.report(field, Invalid::new(format!("more than {room} characters"), "remove some arguments"));
    }
    arguments
}

fn argument(word: &str) -> Result<String, Invalid> {
    let name = word.split('=').next().unwrap_or_default();
    if RESERVED.contains(&name) || name.starts_with("clusteros.") {
        return Err(Invalid::new(format!("{name} is reserved for the image"), "remove it"));
    }
    if name.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Invalid::new("an argument has no name", "write NAME or NAME=VALUE, without spaces"));
    }
    if let Some(letter) = word.chars().find(|letter| !letter.is_ascii_graphic() || "\"'\\*?".contains(*letter)) {
        let cause = format!("the boot loader cannot pass the character {letter}");
        return Err(Invalid::new(cause, "remove the whole argument"));
    }

    Ok(word.to_owned())
}

#[cfg(test)]
mod tests {
    use crate::{NodeYaml, joined};

    #[test]
    fn arguments_keep_their_commas_and_cannot_break_the_boot_entry() {
        let parse = |value: &str| NodeYaml::parse(format!("kernel_arguments: {value}").as_bytes());
        for value in ["console=ttyS1,9600  memmap=4K$1G", "\n- console=ttyS1,9600\n- memmap=4K$1G"] {
            assert_eq!(parse(value).config.kernel_arguments, ["console=ttyS1,9600", "memmap=4K$1G"]);
        }

        for value in [
            "panic=0",
            "clusteros.trial",
            "a=\"b c\"",
            "a\\",
            "{a: b}",
            "[console=ttyS1,9600n8]",
            "[a=b,c=d]",
            "a= 1",
            &"a".repeat(221),
        ] {
            assert!(joined(&parse(value).mistakes).starts_with("line 1: kernel_arguments: "), "{value}");
        }
    }
}
