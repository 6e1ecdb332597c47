//! Checks that `tests/jobs.txt` runs every script, suite and tag, and generates the table of `tests/README.md`.

use std::collections::BTreeSet;

use super::source::{Finding, Source, files, finding, repo, rust};
use kit::golden::{assert_golden, golden};

/// The directories below `tests` whose scripts are data, or the files of a test node.
const DATA: [&str; 4] =
    ["tests/data/golden/", "tests/data/stored/", "tests/sim/fuzz/corpus/", "tests/kubernetes/node/"];

/// A row of the table. `tests/run.sh` validates the columns.
struct Job<'a> {
    /// The heading above its block of rows.
    subject: &'a str,
    name: &'a str,
    tier: &'a str,
    seconds: u32,
    needs: Vec<&'a str>,
    /// The words of the command.
    command: Vec<&'a str>,
}

impl Job<'_> {
    /// The words of the command that follow the words `start`. `None` if the command lacks them or the job has no tier.
    fn after(&self, start: &[&str]) -> Option<&[&str]> {
        if self.tier == "-" {
            return None;
        }
        let at = self.command.windows(start.len()).position(|words| words == start)?;
        Some(&self.command[at + start.len()..])
    }

    /// The suite that the job runs, and the tags that it selects, on the host, in a guest or under qemu-user.
    fn selection(&self) -> Option<(&str, Vec<&str>)> {
        let runs_tags = |script: &str| script.ends_with("/machine.sh") || script.ends_with("/emulated.sh");
        let (suite, arguments) = match self.after(&["tests/suite.sh"]) {
            Some([suite, arguments @ ..]) => (*suite, arguments),
            _ => {
                let script = self.command.iter().find(|word| runs_tags(word))?;
                (suite_of(script)?, self.after(&[script])?)
            }
        };
        Some((suite, arguments.iter().copied().take_while(|word| word.starts_with(char::is_alphabetic)).collect()))
    }

    /// Whether the job runs the tests of `suite` that have this tag.
    fn runs_tag(&self, suite: &str, tag: &str) -> bool {
        self.selection().is_some_and(|(selected, tags)| selected == suite && tags.contains(&tag))
    }

    /// Whether the job runs the tests of `suite` that have no tag.
    fn runs_suite(&self, suite: &str) -> bool {
        // A word after the suite that is not an option is a filter, so only some of the tests would run.
        let is_whole = |rest: &[&str]| rest.first().is_none_or(|word| word.starts_with("--"));
        self.runs_tag(suite, "host") || self.after(&["--test", suite]).is_some_and(is_whole)
    }

    /// Whether the job names the script: by its path, or as an argument of a script in the same or a higher directory.
    fn runs_script(&self, path: &str) -> bool {
        let name = path.rsplit('/').next().unwrap_or_default().trim_end_matches(".sh");
        // A script directly in `tests`, whose path has only one slash, does not count as a caller.
        let is_caller = |word: &&str| word.matches('/').count() > 1 && path.starts_with(directory(word));
        let arguments = self.command.iter().position(is_caller).map(|at| &self.command[at + 1..]);

        // Without arguments, the calling script runs all scenarios whose names begin with a number.
        let is_default = path.contains("/scenarios/") && name.starts_with(|first: char| first.is_ascii_digit());
        let is_selected = match arguments {
            None => false,
            Some([]) => is_default,
            Some(words) => words.contains(&name),
        };
        self.command.contains(&path) || is_selected
    }
}

/// The path up to and including its last slash.
fn directory(path: &str) -> &str {
    path.trim_end_matches(|last| last != '/')
}

fn table() -> String {
    files("tests/jobs.txt").remove(0).text
}

fn jobs(table: &str) -> Vec<Job<'_>> {
    let mut jobs = Vec::new();
    let mut subject = "";
    for line in table.lines() {
        let words: Vec<_> = line.split_whitespace().collect();
        if let Some(heading) = line.strip_prefix('[') {
            subject = heading.trim_end_matches(']');
        } else if let [name, tier, seconds, _load, needs, command @ ..] = &words[..]
            && *name != "finds"
            && !name.starts_with('#')
        {
            let seconds = seconds.parse().expect("the seconds of a job");
            jobs.push(Job {
                subject,
                name,
                tier,
                seconds,
                needs: needs.split(',').collect(),
                command: command.to_vec(),
            });
        }
    }
    jobs
}

/// Whether the code of `caller` runs or sources the script at `path`.
fn calls(caller: &Source, path: &str) -> bool {
    let caller_directory = directory(&caller.path).trim_end_matches("scenarios/");
    // The path of the script as it would follow a variable for the caller's directory, as in `$here/part.sh`.
    let nearby = path.strip_prefix(caller_directory).map(|rest| format!("/{rest}"));
    let is_path_character = |it: char| it.is_alphanumeric() || "/._-".contains(it);
    let is_call = |word: &str| {
        word.ends_with(path) || word.find('/').is_some_and(|slash| Some(&word[slash..]) == nearby.as_deref())
    };

    let code = caller.text.lines().map(str::trim).filter(|line| !line.starts_with('#') || line.contains("source="));
    code.flat_map(|line| line.split(|it| !is_path_character(it))).any(is_call)
}

/// The scripts that no job runs, directly or through other scripts.
fn scripts_without_job(jobs: &[Job], scripts: &[Source]) -> Vec<Finding> {
    let has_row = |path: &str| path == "tests/run.sh" || jobs.iter().any(|job| job.runs_script(path));
    let (mut callers, mut left): (Vec<_>, Vec<_>) = scripts.iter().partition(|script| has_row(&script.path));
    while let Some(caller) = callers.pop() {
        callers.extend(left.extract_if(.., |script| calls(caller, &script.path)));
    }

    left.iter().map(|script| finding(script, 1, "no job runs this script; add a row to tests/jobs.txt")).collect()
}

/// Whether a comment looks like a list of tags, even if its spelling or indentation is wrong.
fn resembles_tags(line: &str) -> bool {
    let comment = line.trim_start().strip_prefix("//").unwrap_or_default();
    let text = comment.trim_start_matches([' ', '/', '!']).to_lowercase();
    text.starts_with("tags:") || text.starts_with("tag:")
}

/// Finds tags that no job selects, tags that `tests/kit/tags.sh` would not read, and ignored tests without tags.
fn tests_without_job(jobs: &[Job], source: &Source) -> Vec<Finding> {
    let suite = suite_of(&source.path).unwrap_or_default();
    let lines: Vec<_> = source.text.lines().collect();
    let mut found = Vec::new();

    for (index, line) in lines.iter().enumerate() {
        let mut report = |what: &str| found.push(finding(source, index + 1, what));
        let of_test = if lines.get(index + 1) == Some(&"#[test]") { line.strip_prefix("/// Tags: ") } else { None };
        if let Some(tags) = of_test.or(line.strip_prefix("//! Tags: ")) {
            for tag in tags.split(", ").filter(|tag| !jobs.iter().any(|job| job.runs_tag(suite, tag))) {
                report(&format!(
                    "no job selects the tag `{tag}` of {suite}; correct it, or add a row to tests/jobs.txt"
                ));
            }
        } else if source.path.starts_with("tests/") && resembles_tags(line) {
            report("write `/// Tags: a, b` directly above #[test], without indentation");
        }

        // An ignored test has three lines in a row: its tags, `#[test]` and `#[ignore]`.
        let is_ignored = line.trim_start().starts_with("#[ignore") && !line.contains("not a test");
        if is_ignored && !lines[index.saturating_sub(2)].starts_with("/// Tags: ") {
            report("no job runs an ignored test without tags of its own");
        }
    }
    found
}

/// The names of the suites with `test = false`.
fn left_out(manifest: &str) -> Vec<&str> {
    let entries =
        manifest.split("\n\n").filter(|entry| entry.contains("[[test]]\n") && entry.contains("\ntest = false"));
    entries.filter_map(|entry| entry.split_once("\nname = \"")?.1.split('"').next()).collect()
}

fn test_scripts() -> Vec<Source> {
    let is_script = |file: &Source| file.text.starts_with("#!/") || file.path.ends_with(".sh");
    let is_data = |file: &Source| DATA.iter().any(|directory| file.path.starts_with(directory));
    files("tests").into_iter().filter(|file| is_script(file) && !is_data(file)).collect()
}

#[test]
fn every_script_has_a_job() {
    super::assert_no_findings(&scripts_without_job(&jobs(&table()), &test_scripts()));
}

/// The suite of a path such as `tests/init/ns/main.rs`.
fn suite_of(path: &str) -> Option<&str> {
    let (_subject, below) = path.strip_prefix("tests/")?.split_once('/')?;
    Some(below.split_once('/')?.0)
}

/// The directory of a suite with tags, as `tests/kit/tags.sh` finds it.
fn suite_directory(suite: &str) -> String {
    let of_init = format!("tests/init/{suite}");
    if repo().join(&of_init).is_dir() { of_init } else { format!("tests/node/{suite}") }
}

/// The tags in the files below `directory`.
fn tags_in(directory: &str) -> BTreeSet<String> {
    let sources = rust(directory);
    let lines = sources.iter().flat_map(|source| source.text.lines());
    let lists = lines.filter_map(|line| line.strip_prefix("/// Tags: ").or(line.strip_prefix("//! Tags: ")));
    lists.flat_map(|list| list.split(", ")).map(str::to_owned).collect()
}

#[test]
fn every_job_is_reached_and_names_what_exists() {
    let table = table();
    let jobs = jobs(&table);
    for job @ Job { name, command, .. } in &jobs {
        let is_needed = jobs.iter().any(|other| other.needs.contains(name));
        assert!(job.tier != "-" || is_needed, "{name} has no tier, and no job needs it");

        for path in command.iter().filter(|word| word.starts_with("tests/") || word.starts_with("images/")) {
            assert!(repo().join(path).exists(), "{name}: there is no {path}");
        }

        if let Some((suite, tags)) = job.selection() {
            let known = tags_in(&suite_directory(suite));
            for tag in tags {
                assert!(tag == "host" || known.contains(tag), "{name}: {suite} has no tag {tag}, only {known:?}");
            }
        }
    }
}

#[test]
fn every_script_begins_with_its_description() {
    for script in test_scripts() {
        let mut lines = script.text.lines().filter(|line| !line.starts_with("#!") && !line.starts_with("# shellcheck"));
        let first = lines.next().unwrap_or_default();
        assert!(
            first.starts_with("# ") || first.starts_with("\"\"\""),
            "{}: begin with a comment that says what it does",
            script.path
        );
    }
}

/// The names of the functions that a script defines.
fn functions(script: &Source) -> impl Iterator<Item = &str> {
    script.text.lines().filter_map(|line| Some(line.split_once("() {")?.0)).filter(|name| !name.contains(' '))
}

#[test]
fn the_shared_verbs_are_defined_once() {
    let scripts = test_scripts();
    let is_kit = |script: &&Source| ["tests/kit/check.sh", "tests/kit/network.sh"].contains(&script.path.as_str());
    let mut verbs = BTreeSet::from_iter(scripts.iter().filter(is_kit).flat_map(functions));
    assert!(verbs.contains("within"), "{verbs:?}");
    verbs.extend(["on", "on_machine", "on_pc", "await", "eventually", "yaml_of"]);

    let mut found = Vec::new();
    for verb in verbs {
        let places = Vec::from_iter(scripts.iter().filter(|script| functions(script).any(|name| name == verb)));
        if let [first, second, ..] = places[..] {
            found.push(finding(second, 1, &format!("{} defines `{verb}` too; choose another name", first.path)));
        }
    }
    super::assert_no_findings(&found);
}

#[test]
fn every_tag_has_a_job() {
    let table = table();
    let jobs = jobs(&table);
    let sources = rust("src").into_iter().chain(rust("tests"));
    super::assert_no_findings(&sources.flat_map(|source| tests_without_job(&jobs, &source)).collect::<Vec<_>>());
}

#[test]
fn every_suite_that_cargo_test_leaves_out_has_a_job() {
    let manifest = files("Cargo.toml").remove(0).text;
    let table = table();
    let jobs = jobs(&table);
    let (benchmarks, suites): (Vec<_>, Vec<_>) =
        left_out(&manifest).into_iter().partition(|name| name.starts_with("bench-"));
    assert!(suites.contains(&"ns"), "{suites:?}");

    let scripts = test_scripts();
    for suite in benchmarks {
        assert!(
            scripts.iter().any(|script| script.text.contains(&format!("--test {suite}"))),
            "no script runs {suite}"
        );
    }

    for suite in suites {
        let job = jobs.iter().find(|job| job.runs_suite(suite));
        let job = job.unwrap_or_else(|| panic!("no job runs the suite {suite}; add a row to tests/jobs.txt"));
        // The job `unit` sets LISTED. It need not report these suites as skipped, since other jobs run them.
        if std::env::var_os("LISTED").is_none() {
            kit::skip::skip(suite, format!("it needs root or minutes; run tests/run.sh {}", job.name));
        }
    }
}

#[test]
fn the_readme_has_every_job_and_tag() {
    let table = table();
    let jobs: Vec<_> = jobs(&table).into_iter().filter(|job| job.tier != "-").collect();
    let mut rows = String::from("| subject | tier | jobs |\n|---|---|---|\n");
    for block in jobs.chunk_by(|a, b| (a.subject, a.tier) == (b.subject, b.tier)) {
        let names: Vec<_> = block.iter().map(|job| format!("`{}`", job.name)).collect();
        rows += &format!("| {} | {} | {} |\n", block[0].subject.replace(' ', ", "), block[0].tier, names.join(", "));
    }

    let mark =
        "<!-- Generated from jobs.txt, to the end of the page. To update: BLESS=1 cargo test --test style jobs:: -->\n";
    let page = golden("../../README.md");
    let (written, _) = page.split_once(mark).expect("the mark of the generated part");
    assert_golden("../../README.md", &format!("{written}{mark}{rows}"));

    for tag in tags_in("tests") {
        assert!(written.contains(&format!("`{tag}`")), "tests/README.md does not explain the tag {tag}");
    }
}

#[test]
fn nothing_is_published_before_each_half_of_release_has_passed() {
    let workflow = files(".github/workflows/weekly.yml").remove(0).text;
    let table = table();
    let halves = BTreeSet::from_iter(jobs(&table).iter().map(|job| job.tier).filter(|it| it.starts_with("release")));

    assert!(workflow.contains(&format!("half: [{}]", Vec::from_iter(halves).join(", "))), "{workflow}");
    assert!(workflow.contains("run: NEED=all tests/run.sh ${{ matrix.half }}\n"), "{workflow}");
    assert!(workflow.contains("  publish:\n    needs: [ci, release, k3s]\n"), "{workflow}");
}

/// The tiers of the rotation. `weekly` runs one of them each week.
fn weeks<'a>(jobs: &[Job<'a>]) -> BTreeSet<&'a str> {
    jobs.iter().map(|job| job.tier).filter(|tier| tier.starts_with("week-")).collect()
}

/// The seconds of `weekly` in that week, if its jobs and their builds run one after the other.
fn seconds_of_week(jobs: &[Job], week: &str) -> u32 {
    let mut needs = BTreeSet::new();
    let mut seconds = 0;
    // A build stands above the rows that need it.
    for job in jobs.iter().rev() {
        if ["weekly", week].contains(&job.tier) || (job.tier == "-" && needs.contains(job.name)) {
            needs.extend(job.needs.iter().copied());
            seconds += job.seconds;
        }
    }
    seconds
}

#[test]
fn weekly_takes_at_most_eight_hours_in_every_week() {
    let table = table();
    let jobs = jobs(&table);
    let weeks = weeks(&jobs);
    assert!(!weeks.is_empty());

    for week in weeks {
        let seconds = seconds_of_week(&jobs, week);
        assert!(seconds <= 8 * 3600, "with {week}, weekly takes {seconds} s; move a long job to another or a new week");
    }
}

#[test]
fn every_job_runs_in_some_week() {
    let workflow = files(".github/workflows/weekly.yml").remove(0).text;
    assert!(workflow.contains("uses: ./.github/workflows/ci.yml\n"), "{workflow}");
    assert!(workflow.contains("tests/run.sh --list weekly |"), "{workflow}");

    let table = table();
    let jobs = jobs(&table);
    let mut scheduled = weeks(&jobs);
    scheduled.extend(["static", "quick", "ci", "release-upgrades", "release-data", "weekly"]);
    for Job { name, tier, .. } in jobs.iter().filter(|job| !["-", "bench"].contains(&job.tier)) {
        assert!(scheduled.contains(tier), "no week runs {name}, of the tier {tier}");
    }
}

#[test]
fn a_planted_week_counts_each_of_its_builds_once() {
    let jobs = jobs(
        "a - 1 build - x\nb - 2 build a x\nc - 4 build - x\nlab ci 8 1 c x\nd weekly 16 1 a,lab x\n\
         e week-1 32 1 b x\nf week-2 64 1 - x\n",
    );
    assert_eq!(["week-1", "week-2"].map(|week| seconds_of_week(&jobs, week)), [1 + 2 + 16 + 32, 1 + 16 + 64]);
}

#[test]
fn the_workflow_has_the_subject_of_each_job_of_ci() {
    let workflow = files(".github/workflows/ci.yml").remove(0).text;
    let table = table();
    let of_ci = jobs(&table).into_iter().filter(|job| ["static", "quick", "ci"].contains(&job.tier));
    let subjects = BTreeSet::from_iter(of_ci.flat_map(|job| job.subject.split(' ')));

    let matrix = format!("subject: [{}]", Vec::from_iter(subjects).join(", "));
    assert!(workflow.contains(&matrix), "ci.yml lacks the line `{matrix}`");
}

#[test]
fn planted_scripts_without_a_job_are_found() {
    let jobs = jobs("a ci 1 1 - tests/a/run.sh\nb weekly 1 1 - X=1 tests/a/run.sh slow\n");
    let runner = "# tests/a/told.sh\n. \"$here/part.sh\"\n\"$repo/tests/b/called.sh\"\n";

    // Each row: the path of a second script, and 1 if no job runs it.
    for (path, count) in [
        ("tests/a/part.sh", 0),
        ("tests/b/called.sh", 0),
        ("tests/a/scenarios/slow.sh", 0),
        ("tests/a/scenarios/10-first.sh", 0),
        ("tests/a/scenarios/new.sh", 1),
        ("tests/a/told.sh", 1),
        ("tests/a/called.sh", 1),
        ("tests/b/part.sh", 1),
        ("tests/b/run.sh", 1),
    ] {
        let scripts = [Source::planted("tests/a/run.sh", runner), Source::planted(path, "")];
        assert_eq!(scripts_without_job(&jobs, &scripts).len(), count, "{path}");
    }
}

#[test]
fn planted_tests_without_a_job_are_found() {
    let jobs = jobs(
        "a ci 1 1 - tests/suite.sh a host\nb ci 1 1 - tests/node/a/machine.sh guest\nc - 1 build - tests --test c\n\
         d ci 1 1 - tests --test d --test e filter\n",
    );
    let is_run = |suite| jobs.iter().any(|job| job.runs_suite(suite));
    assert_eq!(["a", "c", "d", "e"].map(is_run), [true, false, true, false]);

    // Each row: the text of a file, and the expected number of findings.
    for (text, count) in [
        ("//! Tags: host, guest\n/// Tags: guest\n#[test]\n#[ignore]\n", 0),
        ("#[test]\n#[ignore = \"not a test: a child\"]\n", 0),
        ("//! Tags: host, geust\n", 1),
        ("//! Tags: host,guest\n", 1),
        ("/// Tags: guest\nfn helper() {}\n", 1),
        ("// Tags: guest\n#[test]\n", 1),
        ("#[test]\n#[ignore]\n", 1),
    ] {
        assert_eq!(tests_without_job(&jobs, &Source::planted("tests/node/a/b.rs", text)).len(), count, "{text}");
    }

    let manifest =
        "[[test]]\nname = \"a\"\ntest = false\n\n[[test]]\nname = \"b\"\n\n[[bin]]\nname = \"c\"\ntest = false\n";
    assert_eq!(left_out(manifest), ["a"]);
}
