//! Tests the man pages: their contents, and that groff formats them without a warning.

use std::io::Write;
use std::process::{Command, Stdio};

use clusteros_init::units::unit::parser::keys::KEYS;

use crate::ctl::run;
use kit::golden::assert_golden;

const PAGES: [&str; 6] = ["initctl", "clusteros-init", "logd", "units", "systemctl", "journalctl"];

#[test]
fn the_pages() {
    for page in PAGES {
        let (code, roff, err) = run(&["man", page]);
        assert_eq!((code, err.as_str()), (0, ""));
        // The page `units` must have every key that the help about units has.
        if page == "units" {
            for key in KEYS {
                assert!(roff.contains(&format!(".TP\n\\fB{}\\fR\n", key.name.replace('-', "\\-"))), "{}", key.name);
            }
        } else {
            assert_golden(&format!("man/{page}.roff"), &roff);
        }
    }

    assert_eq!(run(&["man"]), run(&["man", "initctl"]));
}

#[test]
fn roff_takes_the_pages() {
    for page in PAGES {
        let (_, roff, _) = run(&["man", page]);
        let groff = Command::new("groff")
            .args(["-man", "-Tutf8", "-ww", "-rLL=80n"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let Ok(mut groff) = groff else {
            kit::skip::skip("roff_takes_the_pages", "there is no groff");
            return;
        };

        groff.stdin.take().expect("piped").write_all(roff.as_bytes()).expect("written");
        let output = groff.wait_with_output().expect("groff");

        let out = String::from_utf8_lossy(&output.stdout);
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{page}: {err}");
        assert_eq!(err, "", "{page}");

        // groff prints a bold letter as the letter, a backspace, and the letter again.
        let mut plain = String::new();
        for letter in out.chars() {
            if letter == '\u{8}' {
                plain.pop();
            } else {
                plain.push(letter)
            }
        }
        for part in ["NAME", "SEE ALSO"] {
            assert!(plain.contains(part), "{page} has no {part}:\n{plain}");
        }
    }
}
