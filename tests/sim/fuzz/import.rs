//! The fuzz target for the files of `initctl run`.

use clusteros_init::initctl::import::host::{Context, Helper, Host};
use clusteros_init::initctl::import::translate;
use clusteros_init::units::unit::parse_table;

/// Translates the bytes as a `supervisord.conf`, a Procfile and a crontab. The bytes after a zero are the content of
/// every other file. No text may break the syntax of the table, add a unit to it, or reach a terminal unescaped.
pub fn files(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (text, other) = text.split_once('\0').unwrap_or((&text, ""));
    let helper = Helper { initctl: "/own/initctl".to_owned(), directory: "/own".to_owned() };
    let context = Context {
        variables: [("X".to_owned(), "a \"b\"\n[unit.x]".to_owned())].into(),
        directory: "/app".to_owned(),
        helper: bytes.len().is_multiple_of(2).then_some(helper),
        ..Context::default()
    };
    let passwd = "www:x:33:33::/srv:\n";
    let host = Host {
        context: &context,
        read: &|path| Ok(if path == "/etc/passwd" { passwd.to_owned() } else { other.to_owned() }),
        list: &|path| (path == "/app").then(|| vec!["a.ini".to_owned()]),
        exists: &|path| path.starts_with("/app"),
        is_stream: &|path| path.starts_with("/dev"),
        resolve: &|_| None,
    };

    for (path, header) in [("supervisord.conf", "[supervisord]\n"), ("Procfile", ""), ("crontab", "")] {
        let Ok(plan) = translate(&[(path.to_owned(), format!("{header}{text}"))], &host) else { continue };
        plan.notes().for_each(|note| assert!(!note.contains(['\n', '\x1b']), "{note:?}"));
        let table = plan.table(context.helper.as_ref());
        match parse_table(&[(String::new(), table.clone())]) {
            Ok(parsed) => {
                let names = parsed.units.iter().map(|unit| unit.name.as_str());
                let names = names.filter(|name| !["jobd", "log-files", "supervisor-server"].contains(name));
                assert!(names.eq(plan.programs.iter().map(|program| program.unit.as_str())), "{table}");
            }
            // The table may refuse a value, such as a timeout of years.
            Err(errors) => {
                assert!(
                    !errors.iter().any(|error| error.text.starts_with("unable to read this line")),
                    "{errors:?}\n{table}"
                );
            }
        }
    }
}
