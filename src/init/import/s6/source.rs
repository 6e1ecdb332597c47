//! Reads the source directories of `s6-rc-compile`, and resolves their bundles, dependencies and pipelines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::files::{Files, ServiceDirectory, visible};
use super::paths::{OWN_SOURCES, SERVICE_DIRECTORIES};
use super::script::check_execline;
use super::service::{Kind, Script, Service, Stage};
use super::settings::Settings;
use crate::host::join;
use crate::notes::Notes;
use base::{Context, bail, suggest};

/// The bundle that the boot starts.
const TOP: &str = "top";
/// The bundles of the image's own services. s6-overlay completes them if the image has only a part of one.
const USER_BUNDLES: [&str; 2] = ["user", "user2"];
/// The limit on bundles within bundles, which bounds the recursion.
const MAX_BUNDLE_DEPTH: usize = 100;

/// A longrun or a oneshot of the database.
#[derive(Clone, Debug)]
pub struct Definition {
    pub service: Service,
    /// The directory that defines it; `None` if it is built in.
    pub source: Option<String>,
    /// The indexes of the services that it directly depends on.
    pub dependencies: BTreeSet<usize>,
    /// `timeout-up`.
    pub start_timeout: Option<Duration>,
    /// `flag-essential`.
    pub is_essential: bool,
}

/// All services and bundles.
#[derive(Clone, Debug, Default)]
pub struct Database {
    /// The services, by name.
    pub services: Vec<Definition>,
    /// The indexes of the services in each bundle.
    pub bundles: BTreeMap<String, BTreeSet<usize>>,
}

/// The place that names a service or bundle, and that name.
type Reference = (String, String);

/// What the directories say, before any name is resolved.
#[derive(Default)]
struct Sources {
    services: BTreeMap<String, Atomic>,
    bundles: BTreeMap<String, Bundle>,
    /// The directory that defines each name.
    places: BTreeMap<String, String>,
}

struct Atomic {
    definition: Definition,
    dependencies: Vec<Reference>,
    consumer: Option<String>,
    producers: Vec<String>,
    pipeline: Option<String>,
}

#[derive(Default)]
struct Bundle {
    contents: Vec<Reference>,
    is_essential: bool,
}

impl Database {
    /// Reads the tree at `root`.
    pub(super) fn read(
        files: &dyn Files,
        root: &str,
        settings: &Settings,
        notes: &mut Notes,
    ) -> base::Result<Database> {
        let overlay = settings.overlay(root);
        let services = join(&overlay, "s6-rc.d");
        let bundles = settings.bundle_directory.clone().unwrap_or_else(|| join(&overlay, "user-bundles.d"));

        let mut sources = Sources::default();
        sources.read(files, OWN_SOURCES, notes)?;
        sources.read(files, &services, notes)?;
        if !sources.places.contains_key("user") {
            sources.read(files, &bundles, notes)?;
        } else if USER_BUNDLES.iter().any(|name| has_contents(files, &join(&bundles, name))) {
            notes.add(&bundles, &format!("is not read, because {services}/user exists; keep the bundles in one place"));
        }

        sources.add_defaults();
        sources.connect_pipelines()?;
        let database = sources.resolve()?;
        database.refuse_cycles()?;
        Ok(database)
    }

    /// The indexes of the services that the boot starts.
    pub fn wanted(&self) -> BTreeSet<usize> {
        let mut wanted = BTreeSet::new();
        let mut next: Vec<usize> = self.bundles.get(TOP).into_iter().flatten().copied().collect();
        while let Some(index) = next.pop() {
            if wanted.insert(index) {
                next.extend(&self.services[index].dependencies);
            }
        }
        wanted
    }

    /// For each service, the indexes of those that directly depend on it.
    pub(super) fn dependents(&self) -> Vec<Vec<usize>> {
        let mut dependents = vec![Vec::new(); self.services.len()];
        for (index, definition) in self.services.iter().enumerate() {
            for dependency in &definition.dependencies {
                dependents[*dependency].push(index);
            }
        }
        dependents
    }

    fn refuse_cycles(&self) -> base::Result<()> {
        let dependents = self.dependents();
        let mut missing: Vec<usize> = self.services.iter().map(|one| one.dependencies.len()).collect();
        let mut free: Vec<usize> = (0..missing.len()).filter(|index| missing[*index] == 0).collect();
        while let Some(index) = free.pop() {
            for dependent in &dependents[index] {
                missing[*dependent] -= 1;
                if missing[*dependent] == 0 {
                    free.push(*dependent);
                }
            }
        }

        // Each service that remains depends on another that remains, so this walk ends in a cycle.
        let remains = |index: &usize| missing[*index] > 0;
        let mut path: Vec<usize> = Vec::new();
        let mut next = (0..missing.len()).find(remains);
        while let Some(index) = next {
            if let Some(start) = path.iter().position(|seen| *seen == index) {
                let cycle: Vec<&Definition> =
                    path[start..].iter().chain([&index]).map(|at| &self.services[*at]).collect();
                let names: Vec<&str> = cycle.iter().map(|one| one.service.name.as_str()).collect();
                let places = cycle.iter().filter_map(|one| one.source.as_deref());
                let place = places.min_by_key(|place| place.starts_with(OWN_SOURCES)).unwrap_or(OWN_SOURCES);
                bail!("{place}: the dependencies form a cycle, {}; remove one of them", names.join(" -> "));
            }
            path.push(index);
            next = self.services[index].dependencies.iter().copied().find(remains);
        }
        Ok(())
    }
}

fn has_contents(files: &dyn Files, bundle: &str) -> bool {
    matches!(visible(files, &join(bundle, "contents.d")), Ok(Some(names)) if !names.is_empty())
}

impl Sources {
    fn read(&mut self, files: &dyn Files, path: &str, notes: &mut Notes) -> base::Result<()> {
        for name in visible(files, path)?.unwrap_or_default() {
            if let Some(directory) = ServiceDirectory::open(files, &join(path, &name))? {
                self.add(&name, &directory, notes)?;
            }
        }
        Ok(())
    }

    fn claim(&mut self, name: &str, place: &str) -> base::Result<()> {
        if name.starts_with("s6rc-") || name.starts_with("s6-rc-") {
            bail!("{place}: s6-rc reserves names that begin like this one; rename it");
        }
        if name.contains(['\n', '/']) {
            bail!("{place}: a name may have no line feed and no slash; rename it");
        }
        match self.places.insert(name.to_owned(), place.to_owned()) {
            Some(other) => bail!("{place}: {other} has the same name; rename one"),
            None => Ok(()),
        }
    }

    fn add(&mut self, name: &str, directory: &ServiceDirectory<'_>, notes: &mut Notes) -> base::Result<()> {
        self.claim(name, &directory.path)?;
        let is_user_bundle = USER_BUNDLES.contains(&name);
        let is_essential = directory.has("flag-essential");

        let word = if is_user_bundle { Some("bundle".to_owned()) } else { directory.word("type")? };
        let place = directory.place("type");
        let kind = match word.as_deref() {
            Some("bundle") => {
                let contents = match directory.references("contents")? {
                    Some(contents) => contents,
                    None if is_user_bundle => Vec::new(),
                    None => bail!("{}: the bundle has no contents.d; create it", directory.path),
                };
                self.bundles.insert(name.to_owned(), Bundle { contents, is_essential });
                return Ok(());
            }
            Some("longrun") if directory.has("run") => Kind::longrun(directory)?,
            Some("longrun") => bail!("{}: a longrun needs this script; create it", directory.place("run")),
            Some("oneshot") if directory.has("up") => {
                if directory.has("reload") {
                    notes.add(&directory.place("reload"), "`s6-rc reload` does not run this script");
                }
                Kind::Oneshot { up: script(directory, "up")?, down: script(directory, "down")? }
            }
            Some("oneshot") => bail!("{}: a oneshot needs this command line; create it", directory.place("up")),
            Some(other) => bail!("{place}: \"{other}\" is no type; write longrun, oneshot or bundle"),
            None => bail!("{place}: the file is missing; create it with longrun, oneshot or bundle"),
        };

        let mut atomic = Atomic::new(name, kind, directory.references("dependencies")?.unwrap_or_default());
        atomic.definition.source = Some(directory.path.clone());
        atomic.definition.is_essential = is_essential;
        atomic.definition.start_timeout = directory.timeout("timeout-up")?;
        atomic.definition.service.stop_timeout = directory.timeout("timeout-down")?;
        if !atomic.definition.service.is_oneshot() {
            atomic.consumer = directory.word("producer-for")?;
            atomic.producers = directory.lines("consumer-for")?.unwrap_or_default();
            if atomic.consumer.is_none() && !atomic.producers.is_empty() {
                atomic.pipeline = directory.word("pipeline-name")?;
            }
        }
        self.services.insert(name.to_owned(), atomic);
        Ok(())
    }

    /// Adds those definitions of s6-overlay itself that the image lacks.
    fn add_defaults(&mut self) {
        let references =
            |names: &[&str]| names.iter().map(|name| (OWN_SOURCES.to_owned(), (*name).to_owned())).collect();
        let oneshots: [(_, _, _, &[&str]); 3] = [
            ("fix-attrs", Stage::FixAttrs, None, &[]),
            ("legacy-cont-init", Stage::ContInit, Some(Stage::ContFinish), &["fix-attrs"]),
            ("legacy-services", Stage::ServicesUp, Some(Stage::ServicesDown), &["base", "user"]),
        ];
        let bundles: [(_, &[&str]); 4] = [
            ("base", &["fix-attrs", "legacy-cont-init"]),
            (TOP, &["base", "user", "legacy-services", "user2"]),
            ("user", &[]),
            ("user2", &[]),
        ];

        for (name, up, down, dependencies) in oneshots {
            if !self.places.contains_key(name) {
                let kind = Kind::Oneshot { up: Script::Stage(up), down: down.map_or(Script::Empty, Script::Stage) };
                self.services.insert(name.to_owned(), Atomic::new(name, kind, references(dependencies)));
            }
        }
        for (name, contents) in bundles {
            if !self.places.contains_key(name) {
                self.bundles.insert(name.to_owned(), Bundle { contents: references(contents), is_essential: false });
            }
        }
    }

    fn place(&self, service: &str, file: &str) -> String {
        join(self.places.get(service).map_or(OWN_SOURCES, String::as_str), file)
    }

    /// Checks that producers and consumers agree. Makes each producer depend on its consumer, and adds the bundles of
    /// `pipeline-name`.
    fn connect_pipelines(&mut self) -> base::Result<()> {
        let mut pipelines = Vec::new();
        for (name, atomic) in &self.services {
            if let Some(consumer) = &atomic.consumer
                && !self.services.get(consumer).is_some_and(|other| other.producers.contains(name))
            {
                let place = self.place(name, "producer-for");
                bail!("{place}: no longrun {consumer} has {name} in its consumer-for; write it there");
            }
            for producer in &atomic.producers {
                if self.services.get(producer).is_none_or(|other| other.consumer.as_ref() != Some(name)) {
                    let place = self.place(name, "consumer-for");
                    bail!("{place}: no longrun {producer} has {name} in its producer-for; write it there");
                }
            }
            pipelines.extend(atomic.pipeline.clone().map(|pipeline| (pipeline, name.clone())));
        }

        for (pipeline, last) in pipelines {
            let place = self.place(&last, "pipeline-name");
            self.claim(&pipeline, &place)?;
            // Each service has one consumer, and `last` has none, so no service is met twice.
            let mut contents = Vec::new();
            let mut next = vec![last];
            while let Some(name) = next.pop() {
                next.extend(self.services[&name].producers.iter().cloned());
                contents.push((place.clone(), name));
            }
            self.bundles.insert(pipeline, Bundle { contents, is_essential: false });
        }

        for atomic in self.services.values_mut() {
            if let Some(consumer) = &atomic.consumer {
                atomic.definition.service.pipe_into(&join(SERVICE_DIRECTORIES, consumer));
                atomic.dependencies.push((String::new(), consumer.clone()));
            }
            if !atomic.producers.is_empty() {
                atomic.definition.service.make_consumer();
            }
        }
        Ok(())
    }

    fn resolve(self) -> base::Result<Database> {
        let indexes = self.services.keys().map(String::as_str).zip(0..).collect();
        let mut resolver = Resolver { sources: &self, indexes, bundles: BTreeMap::new(), open: Vec::new() };
        for name in self.bundles.keys() {
            resolver.expand(&[(String::new(), name.clone())])?;
        }

        let mut services = Vec::new();
        for atomic in self.services.values() {
            let dependencies = resolver.expand(&atomic.dependencies)?;
            services.push(Definition { dependencies, ..atomic.definition.clone() });
        }
        for (name, _) in self.bundles.iter().filter(|(_, bundle)| bundle.is_essential) {
            resolver.bundles[name].iter().for_each(|index| services[*index].is_essential = true);
        }
        Ok(Database { services, bundles: resolver.bundles })
    }
}

impl Atomic {
    fn new(name: &str, kind: Kind, dependencies: Vec<Reference>) -> Atomic {
        let definition = Definition {
            service: Service::new(name, join(SERVICE_DIRECTORIES, name), kind),
            source: None,
            dependencies: BTreeSet::new(),
            start_timeout: None,
            is_essential: false,
        };
        Atomic { definition, dependencies, consumer: None, producers: Vec::new(), pipeline: None }
    }
}

/// Reads `up` or `down`.
fn script(directory: &ServiceDirectory<'_>, name: &str) -> base::Result<Script> {
    let text = directory.text(name)?.unwrap_or_default();
    let own_script = text.trim().strip_prefix("/package/admin/s6-overlay").and_then(|path| path.split_once('/'));
    let stage = match own_script.and_then(|(_, path)| path.strip_prefix("etc/s6-rc/scripts/")) {
        Some("fix-attrs") => Stage::FixAttrs,
        Some("cont-init") => Stage::ContInit,
        Some("cont-finish") => Stage::ContFinish,
        Some("services-up") => Stage::ServicesUp,
        Some("services-down") => Stage::ServicesDown,
        _ if check_execline(&text).context(directory.place(name))? => return Ok(Script::Execline),
        _ => return Ok(Script::Empty),
    };
    Ok(Script::Stage(stage))
}

/// Replaces names by the indexes of services.
struct Resolver<'a> {
    sources: &'a Sources,
    indexes: BTreeMap<&'a str, usize>,
    /// The bundles that are expanded already.
    bundles: BTreeMap<String, BTreeSet<usize>>,
    /// The bundles that are being expanded.
    open: Vec<String>,
}

impl Resolver<'_> {
    fn expand(&mut self, references: &[Reference]) -> base::Result<BTreeSet<usize>> {
        let mut found = BTreeSet::new();
        for (place, name) in references {
            if let Some(index) = self.indexes.get(name.as_str()) {
                found.insert(*index);
            } else if let Some(contents) = self.bundles.get(name) {
                found.extend(contents);
            } else if let Some(bundle) = self.sources.bundles.get(name) {
                if self.open.contains(name) {
                    bail!("{place}: the bundle {name} would contain itself; remove this entry");
                }
                if self.open.len() >= MAX_BUNDLE_DEPTH {
                    bail!("{place}: more than {MAX_BUNDLE_DEPTH} bundles are nested; name the services directly");
                }
                self.open.push(name.clone());
                let contents = self.expand(&bundle.contents)?;
                self.open.pop();
                found.extend(&contents);
                self.bundles.insert(name.clone(), contents);
            } else {
                let known = self.sources.services.keys().chain(self.sources.bundles.keys()).map(String::as_str);
                let remedy = match suggest::nearest(name, known) {
                    Some(near) => format!("did you mean {near}?"),
                    None => "define it in s6-rc.d, or remove this entry".to_owned(),
                };
                bail!("{place}: there is no service or bundle \"{name}\"; {remedy}");
            }
        }
        Ok(found)
    }
}
