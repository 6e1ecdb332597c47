//! Checks that the files of a crate import each other in one direction. The compiler does that only for crates.
//! In PID 1 that direction is prescribed.

use std::collections::{BTreeMap, BTreeSet};

use super::assert_no_findings;
use super::source::{Finding, Source, finding, rust};

/// The state machines whose methods fill several files. Each row has the crate, the defining module and the type. A
/// file with an `impl` block of such a type may use the defining module. No other import is exempt.
const MACHINES: &[(&str, &str, &str)] = &[
    ("cluster", "crate::membership", "Membership"),
    ("cluster", "crate::pathfinder", "Pathfinder"),
    ("cluster", "crate::reconciler", "Reconciler"),
    ("gossip", "crate::node", "Node"),
    ("gossip", "crate::serf::machine", "Serf"),
    ("gossip", "crate::swim::machine", "Swim"),
    ("pid1", "crate::command", "Wrapper"),
    ("pid1", "crate::node", "Node"),
    ("units", "crate::unit::machine", "Machine"),
    ("upkeep", "crate::upgrade::scheduler", "Scheduler"),
];

/// The modules of PID 1, from the highest layer to the lowest. `lib` is the root of the crate.
const PID_1_LAYERS: &[&[&str]] = &[
    &["lib", "wrap"],
    &["startup", "halt"],
    &["node", "command"],
    &["options"],
    &["reexec"],
    &["control"],
    &["table"],
    &["children"],
    &["logs"],
    &["common"],
];

/// For each module, the paths that it uses, from the root of the crate. The flag is true for a re-export.
type Imports = BTreeMap<String, Vec<(String, bool)>>;

/// The module that defines what `path` names. A re-export leads on to its source.
fn definer<'a>(imports: &'a Imports, path: &str) -> Option<&'a str> {
    let is_parent =
        |module: &str| path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"));
    // The modules are sorted, so the last parent is the innermost one.
    let (module, paths) = imports.iter().rfind(|(module, _)| is_parent(module))?;
    // A path that ends at a module is not a dependency. Only a path to an item in the module is.
    let name = path[module.len()..].split("::").nth(1).filter(|name| *name != "self")?;
    let is_source = |source: &str| source != path && source.ends_with(&format!("::{name}"));
    match paths.iter().find(|(source, is_exported)| *is_exported && is_source(source)) {
        Some((source, _)) => definer(imports, source),
        None => Some(module),
    }
}

/// `path`, which `module` uses, from the root of the crate. A relative path begins with a name that one of the `used`
/// paths imports, or else with a child of the module.
fn absolute(path: &str, module: &str, used: &[&str]) -> String {
    let (first, rest) = match path.split_once("::") {
        None | Some(("crate", _)) => return path.to_owned(),
        Some(parts) => parts,
    };
    match used.iter().find(|it| it.starts_with("crate::") && it.ends_with(&format!("::{first}"))) {
        Some(imported) => format!("{imported}::{rest}"),
        None => format!("{module}::{path}"),
    }
}

/// The module of a file, and its entry for [`Imports`].
fn module_and_imports(source: &Source) -> (String, Vec<(String, bool)>) {
    let module = source.module().join("::");
    let lines: Vec<_> = source.text.lines().collect();
    let found = source.paths();
    let paths: Vec<_> = found.iter().map(|(_, path)| path.trim_end_matches("::self")).collect();

    let mut imports = Vec::new();
    for ((number, _), path) in found.iter().zip(&paths) {
        let line = lines[*number - 1];
        let is_exported = line.starts_with("pub") && line.contains(" use ");
        imports.push((absolute(path, &module, &paths), is_exported));
    }
    (module, imports)
}

/// The imports that are part of a cycle or lie between two cycles, each as "A uses B".
fn in_cycles(sources: &[Source]) -> Vec<String> {
    let imports: Imports =
        sources.iter().filter(|source| !source.path.contains("tests")).map(module_and_imports).collect();
    let mut edges = BTreeSet::new();
    for (module, paths) in &imports {
        let used = paths
            .iter()
            .filter(|(_, is_exported)| !is_exported)
            .filter_map(|(path, _)| definer(&imports, path))
            .filter(|used| used != module);
        edges.extend(used.map(|used| (module.as_str(), used)));
    }

    // Removes the imports that `MACHINES` exempts.
    for source in sources {
        let module = source.module().join("::");
        for (_, home, machine) in MACHINES.iter().filter(|(name, ..)| *name == source.crate_name()) {
            let is_machine =
                |path: &str| path.ends_with(&format!("::{machine}")) && definer(&imports, path) == Some(home);
            let is_imported = imports.get(&module).is_some_and(|paths| paths.iter().any(|(path, _)| is_machine(path)));
            if is_imported && source.product().contains(&format!("\nimpl {machine} {{")) {
                edges.retain(|edge| *edge != (&module, home));
            }
        }
    }

    // In a cycle, each importer is itself imported, and each imported module is itself an importer. All other imports
    // are removed, until nothing changes.
    loop {
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = edges.iter().copied().unzip();
        let before = edges.len();
        edges.retain(|(user, other)| imported.contains(user) && importers.contains(other));
        if edges.len() == before {
            return edges.iter().map(|(user, other)| format!("{user} uses {other}")).collect();
        }
    }
}

fn layer_of(module: &str) -> Option<usize> {
    PID_1_LAYERS.iter().position(|layer| layer.contains(&module))
}

/// The paths in a file of PID 1 that lead to another module of its own layer, or to a higher one.
fn upward_imports(source: &Source) -> Vec<Finding> {
    let own = source.module().get(1).copied().unwrap_or("lib");
    let Some(own_layer) = layer_of(own) else { return vec![finding(source, 1, "its module is in no layer")] };

    let mut found = Vec::new();
    for (line, path) in source.paths() {
        let Some(used) = path.strip_prefix("crate::").and_then(|rest| rest.split("::").next()) else { continue };
        // A name without a layer is an item of the root.
        let used_layer = layer_of(used).unwrap_or(0);
        if used != own && used_layer <= own_layer {
            found.push(finding(source, line, &format!("{own} uses {path}, which is not in a lower layer")));
        }
    }
    found
}

/// The lines of a file of PID 1 that name `Node` outside of `node/`, or that make one of its fields public.
fn leaks_of_node(source: &Source) -> Vec<Finding> {
    // The node's part of the status document is another type.
    let code = source.code().replace("status::Node", "");
    let lines = code.lines().zip(1..);

    if source.module().get(1) == Some(&"node") {
        let from_definition = lines.skip_while(|(line, _)| !line.ends_with("struct Node {"));
        let fields = from_definition.skip(1).take_while(|(line, _)| *line != "}");
        let public = fields.filter(|(line, _)| line.trim_start().starts_with("pub"));
        return public.map(|(_, number)| finding(source, number, "a field of Node is not private")).collect();
    }

    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let naming = lines.filter(|(line, _)| line.split(is_separator).any(|word| word == "Node"));
    naming.map(|(_, number)| finding(source, number, "only node/ may name Node")).collect()
}

#[test]
fn no_import_of_pid_1_points_upwards() {
    assert_no_findings(&rust("src/init/pid1").iter().flat_map(upward_imports).collect::<Vec<_>>());
}

#[test]
fn only_its_own_module_knows_the_node_of_pid_1() {
    kit::assert_contains(rust("src/init/pid1/node/mod.rs").remove(0).code(), "struct Node {\n");
    assert_no_findings(&rust("src/init/pid1").iter().flat_map(leaks_of_node).collect::<Vec<_>>());
}

#[test]
fn planted_upward_imports_are_found() {
    let upward =
        |file: &str, text: &str| upward_imports(&Source::planted(&format!("src/init/pid1/{file}"), text)).len();
    assert_eq!(upward("table/a.rs", "use crate::{children::B, table::c}; use super::d;"), 0);
    assert_eq!(upward("children/a.rs", "use crate::{common::b, table::c};"), 1);
    assert_eq!(upward("children/a.rs", "fn f() { super::super::table::g() }"), 1);
    assert_eq!(upward("command/mod.rs", "use crate::node;"), 1);
    assert_eq!(upward("logs.rs", "use crate::run;"), 1);
    assert_eq!(upward("new/mod.rs", ""), 1);
}

#[test]
fn planted_leaks_of_the_node_are_found() {
    let leaks = |file: &str, text: &str| leaks_of_node(&Source::planted(&format!("src/init/pid1/{file}"), text)).len();
    assert_eq!(leaks("node/a.rs", "impl Node {}"), 0);
    assert_eq!(leaks("lib.rs", "fn f() -> Box<node::Node> {}"), 1);
    assert_eq!(leaks("control/a.rs", "fn f(a: status::Node, b: SavedNode) {} // Node"), 0);
    assert_eq!(leaks("node/mod.rs", "pub struct Node {\n    a: A,\n}\npub fn f() {}"), 0);
    assert_eq!(leaks("node/mod.rs", "pub struct Node {\n    a: A,\n    pub(super) b: B,\n}"), 1);
}

#[test]
fn files_import_each_other_in_one_direction() {
    for sources in rust("src").chunk_by(|a, b| a.crate_name() == b.crate_name()) {
        let name = sources[0].crate_name();
        let found = in_cycles(sources);
        assert!(
            found.is_empty(),
            "{name} has a cycle; move what is shared into a file of its own:\n{}",
            found.join("\n")
        );
    }
}

#[test]
fn planted_breaches_are_found() {
    let cycles = |root: &str, a: &str, b: &str| {
        let files = [("src/x/lib.rs", root), ("src/x/a.rs", a), ("src/x/b.rs", b)];
        in_cycles(&files.map(|(path, text)| Source::planted(path, text))).len()
    };
    assert_eq!(cycles("pub use a::A; fn f() { b::g() }", "use std::fs;", "use crate::A;"), 0);
    assert_eq!(cycles("pub use a::A;", "use crate::b; fn f() { b::g() }", "use crate::A;"), 2);
    assert_eq!(cycles("pub use a::A; fn f() {}", "use super::f;", ""), 0);
    assert_eq!(cycles("fn f() { a::g() }", "use super::f;", ""), 2);
}

#[test]
fn only_the_methods_of_a_listed_machine_may_use_its_module() {
    let cycles = |name: &str, a: &str, b: &str| {
        let files = [("node", "use crate::a::A;\nstruct Node;"), ("a", a), ("b", b)];
        in_cycles(&files.map(|(file, text)| Source::planted(&format!("src/{name}/{file}.rs"), text))).len()
    };
    let methods = "use crate::node::Node;\nimpl Node {}\n";
    assert_eq!(cycles("pid1", methods, ""), 0);
    assert_eq!(cycles("logd", methods, ""), 2);
    assert_eq!(cycles("pid1", "use crate::node::Node;\nfn f(node: Node) {}", ""), 2);
    assert_eq!(cycles("pid1", "use crate::node::f;\nstruct Node;\nimpl Node {}", ""), 2);
    assert_eq!(cycles("pid1", &format!("{methods}use crate::b::B;"), &format!("{methods}use crate::a::A;")), 2);
}
