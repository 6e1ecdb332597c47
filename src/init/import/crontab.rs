//! Translates a crontab into jobs, by the rules of Debian's cron, BusyBox's crond or supercronic.

use std::collections::BTreeMap;

use crate::host::{Host, candidates, file_name, parent};
use crate::lines;
use crate::plan::{Plan, Program};
use crate::table::{is_word, list};
use base::Context;
use base::text::lookalike::{advice, lookalike};
use base::text::placeholder::variable;
use units::jobs::Schedule;
use units::unit::parser::value::is_program;

const AT_START: &str = "@reboot";
/// The directories in which each file is named after its user.
const SPOOLS: [&str; 3] = ["/etc/crontabs", "/var/spool/cron", "/var/spool/cron/crontabs"];
const FIVE_FIELDS: &str = "write five fields, and then the command";

/// The first word of `text`, and the rest.
fn first_word(text: &str) -> (&str, &str) {
    text.split_once([' ', '\t']).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

/// The schedule of a job.
struct Fields<'a> {
    /// The five fields of cron, or a name such as `@daily`.
    schedule: String,
    /// supercronic has the seconds as the first of seven fields.
    seconds: Option<&'a str>,
    /// supercronic has the year as the last of six or seven fields.
    year: Option<&'a str>,
}

/// Whether `word` can only be a field of a schedule, and no command.
fn is_field(word: &str) -> bool {
    word.chars().all(|letter| letter.is_ascii_digit() || "*/,-?".contains(letter))
}

/// The schedule at the start of `line`, and the rest.
fn split_schedule(line: &str) -> (Fields<'_>, &str) {
    let words: Vec<&str> = line.split_ascii_whitespace().take(8).collect();
    let is_weekday = |word: &str| is_field(word) || Schedule::parse(&format!("* * * * {word}")).is_ok();
    // The number of fields: a name such as `@daily`, supercronic's seven or six, or cron's five.
    let count = match words[..] {
        _ if line.starts_with('@') => 1,
        [_, _, _, _, _, weekday, year, _] if is_weekday(weekday) && is_field(year) => 7,
        [_, _, _, _, _, year, _, ..] if is_field(year) => 6,
        _ => 5,
    };

    let mut fields = Vec::new();
    let mut rest = line;
    for _ in 0..count {
        let (field, after) = first_word(rest);
        fields.push(if field == "?" { "*" } else { field });
        rest = after;
    }
    let year = if count > 5 { fields.pop() } else { None };
    let seconds = if count == 7 { Some(fields.remove(0)) } else { None };
    (Fields { schedule: fields.join(" "), seconds, year }, rest)
}

impl Fields<'_> {
    /// The `schedule` of the unit, and the seconds that the job then waits.
    fn translate(&self) -> base::Result<(String, u8)> {
        if self.year.is_some_and(|year| year != "*") {
            base::bail!("the last of six or seven fields is the year, and must be *; or {FIVE_FIELDS}");
        }
        let seconds = self.seconds.unwrap_or("0");
        let step_text =
            if seconds == "*" { Some("1") } else { seconds.strip_prefix("*/").or(seconds.strip_prefix("0/")) };
        let step = step_text.and_then(|text| text.parse::<u8>().ok());
        match (seconds.parse(), step) {
            (Ok(second @ 0..60), _) => Ok((self.schedule.clone(), second)),
            (_, Some(step)) if 60_u8.is_multiple_of(step) && self.schedule == "* * * * *" => {
                Ok((format!("every {step}s"), 0))
            }
            _ => Err("unable to schedule these seconds; write one from 0 to 59, or a divisor of 60 as in \
                      \"*/15 * * * * * *\""
                .into()),
        }
    }
}

/// Whether `line` begins with a valid schedule.
pub(crate) fn is_job(line: &str) -> bool {
    let schedule = split_schedule(line).0.schedule;
    schedule == AT_START || Schedule::parse(&schedule).is_ok()
}

/// For each of `lines`, the name of its job, if that job exists already. Equal lines get different names.
fn former_names<'a>(path: &str, lines: &[(String, &str)], host: &Host<'a>) -> Vec<Option<&'a String>> {
    let mut jobs: Vec<_> = host.context.jobs.iter().filter(|(file, ..)| file == path).collect();
    let mut names = Vec::new();
    for (_, line) in lines {
        let name = match jobs.iter().position(|(_, former, _)| former == line) {
            Some(index) => {
                let (_, _, name) = jobs.remove(index);
                Some(name)
            }
            None => None,
        };
        names.push(name);
    }
    names
}

/// The name and the value, if `line` sets a variable.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
    let unquoted = ['"', '\''].iter().find_map(|quote| value.strip_circumfix(*quote, *quote));
    (!name.is_empty() && name.chars().all(is_word)).then_some((name, unquoted.unwrap_or(value)))
}

/// Whether the jobs have a column with the user. Images keep crontabs with and without that column anywhere, even in
/// `cron.d`, so the word behind each schedule decides. A word such as `node` may be both a user and a program, and
/// decides nothing.
fn has_user_column(path: &str, lines: &[(String, &str)], host: &Host<'_>, plan: &mut Plan) -> base::Result<bool> {
    let mut search_path = host.context.variables.get("PATH").map(String::as_str);
    // The first word that is only a user, only a command, and neither, each with its place.
    let mut user = None;
    let mut command = None;
    let mut unknown = None;

    for (place, line) in lines {
        if let Some(("PATH", value)) = assignment(line) {
            search_path = Some(value);
        } else if is_job(line) {
            let (word, rest) = first_word(split_schedule(line).1);
            let could_be_user =
                !rest.is_empty() && !rest.starts_with(['-', '>', '|', '&']) && !word.contains(['/', '(', '$']);
            let could_be_command = !could_be_user
                || !is_program(word)
                || candidates(word, search_path, "/").iter().any(|file| (host.exists)(file));
            let first = match (could_be_user && host.user(word).is_some(), could_be_command) {
                (true, true) => continue,
                (true, false) => &mut user,
                (false, true) => &mut command,
                (false, false) => &mut unknown,
            };
            first.get_or_insert((place, word));
        }
    }

    let is_system = path == "/etc/crontab" || file_name(parent(path)) == "cron.d";
    match (user, command) {
        (Some((place, word)), Some((other, _))) => {
            let next = format!("name a user in every job; if {word} is a program, write its path");
            base::bail!("{place}: this job names the user {word}, but that at {other} names none; {next}");
        }
        (Some((place, word)), None) if !is_system => {
            plan.note(place, &format!("{word} is taken for a user; if it is a program, write its path"));
        }
        (None, Some((place, _))) if is_system => {
            plan.note(place, "names no user, so no job of this file is taken to name one")
        }
        (None, _) if !is_system && let Some((place, word)) = unknown => {
            plan.note(place, &format!("{word} is neither a user nor in PATH, and is taken for a command"));
        }
        _ => {}
    }

    Ok(user.is_some() || (is_system && command.is_none()))
}

/// Checks the `schedule` of `line`. Returns false for a day that never comes, which is a usual way to disable a job.
fn is_ever_due(schedule: &str, line: &str) -> base::Result<bool> {
    if schedule == AT_START {
        return Ok(true);
    }
    let Err((cause, next)) = Schedule::parse(schedule) else { return Ok(true) };
    let fields: Vec<&str> = schedule.split(' ').collect();
    let is_valid_without = |field: usize| {
        let others = fields.iter().enumerate().map(|(at, text)| if at == field { "*" } else { text });
        Schedule::parse(&others.collect::<Vec<_>>().join(" ")).is_ok()
    };
    // The day and the month are each valid, but not together.
    if is_valid_without(2) && is_valid_without(3) {
        Ok(false)
    } else if fields.iter().any(|field| field.is_empty() || field.starts_with('/')) {
        Err(format!("the schedule has too few fields; {FIVE_FIELDS}{}", advice(line, 1)).into())
    } else {
        Err(format!("{cause}; {next}{}", advice(line, 1)).into())
    }
}

/// The user after whom the crontab at `path` is named, if it is the crontab of one user.
fn owning_user<'a>(path: &'a str, host: &Host<'_>) -> Option<&'a str> {
    let name = file_name(path);
    let directory = parent(path);
    let is_of_user = SPOOLS.contains(&directory) || (file_name(directory) == "crontabs" && host.user(name).is_some());
    is_of_user.then_some(name)
}

/// Adds the jobs of the crontab at `path` to `plan`.
pub(crate) fn translate(path: &str, text: &str, host: &Host<'_>, plan: &mut Plan) -> base::Result<()> {
    let lines = lines::entries(path, text)?;
    let owner = owning_user(path, host);
    let has_users = owner.is_none() && has_user_column(path, &lines, host, plan)?;
    let is_alpine = (host.exists)("/etc/alpine-release");
    let real = (host.resolve)(path).unwrap_or_default();
    let is_busybox = [parent(path), parent(&real)].contains(&"/etc/crontabs") || (owner.is_some() && is_alpine);
    let is_supercronic = lines.iter().any(|(_, line)| is_job(line) && split_schedule(line).0.year.is_some());

    let former = former_names(path, &lines, host);
    let mut new_names =
        (1..).map(|number| format!("{}-{number}", file_name(path))).filter(|name| !former.contains(&Some(name)));

    let mut variables = BTreeMap::from([("SHELL".to_owned(), "/bin/sh".to_owned())]);
    for ((place, line), former) in lines.into_iter().zip(&former) {
        if let Some(text) = lookalike(line) {
            plan.note(&place, text);
        }

        if let Some((name, value)) = assignment(line) {
            if ["MAILTO", "RANDOM_DELAY"].contains(&name) && !value.is_empty() {
                plan.note(&place, &format!("{name} has no effect"));
            }
            if variable(value).is_some() {
                plan.note(&place, "variables in a value are not expanded, as in cron; write the whole value");
            }
            variables.insert(name.to_owned(), value.to_owned());
            continue;
        }

        let (fields, rest) = split_schedule(line);
        let (schedule, delay) = fields.translate().context(&place)?;
        if fields.year.is_some() && fields.seconds.is_none() {
            plan.note(&place, "the last of six fields is the year, as in supercronic; for seconds, write seven");
        }
        if !is_ever_due(&schedule, line).context(&place)? {
            plan.note(&place, "is skipped, because its day never comes");
            continue;
        }

        let (user, command) = if has_users {
            let (user, command) = first_word(rest);
            (Some(user), command)
        } else {
            (owner, rest)
        };
        if is_field(first_word(command).0) {
            base::bail!("{place}: the schedule has too many fields, or no command; {FIVE_FIELDS}");
        }

        let name = former.cloned().or_else(|| new_names.next()).unwrap_or_default();
        let mut job = Program { is_task: true, line: Some(line.to_owned()), ..Program::new(path, &name) };
        if schedule == AT_START {
            job.set_text("restart", "never");
            job.set_text("kill", "main");
        } else {
            job.set_text("type", "oneshot");
            job.set_text("schedule", &schedule);
            if let Some(zone) = variables.get("CRON_TZ").filter(|zone| !zone.is_empty()) {
                job.set_text("time-zone", zone);
            }
        }

        let mut variables = variables.clone();
        let mut script =
            if is_busybox || is_supercronic { command.to_owned() } else { expand_percent_signs(command, &place, plan) };
        if delay > 0 {
            script = format!("sleep {delay}; {script}");
        }

        if let Some(name) = user {
            let found =
                host.user(name).ok_or_else(|| format!("{place}: /etc/passwd has no user {name}; add the user"))?;
            let changes_user = plan.change_of_user(&place, host.context.user, found.uid).is_some();
            if changes_user {
                job.set_text("user", name);
                plan.note(path, "unlike under cron, the jobs of all users get the container's variables");
                script = with_own_output(script, &place, plan);
            }
            if changes_user || found.uid == host.context.user {
                variables.entry("HOME".to_owned()).or_insert(found.home);
                variables.insert("LOGNAME".to_owned(), name.to_owned());
            }
        }

        job.set("exec", list([&variables["SHELL"], "-c", &script]));
        let home = variables.get("HOME").filter(|home| (host.exists)(home));
        job.set_surroundings(home.unwrap_or(&host.context.directory), &variables);
        plan.add(&name, job).context(&place)?;
    }

    Ok(())
}

/// The script for the `command` of a job. A `%` ends the command, and the text after it is the standard input.
fn expand_percent_signs(command: &str, place: &str, plan: &mut Plan) -> String {
    // A bare `%` becomes a line break, and `\%` a percent sign. A double backslash escapes no `%`.
    let unescape = |part: &str| part.split("\\%").map(|part| part.replace('%', "\n")).collect::<Vec<_>>().join("%");
    let text = command.split("\\\\").map(unescape).collect::<Vec<_>>().join("\\\\");
    let Some((command, input)) = text.split_once('\n') else { return text };
    plan.note(place, "the text after % is the command's input, as in Debian's cron; write \\% for a percent sign");
    let input = input.trim_suffix('\n').replace('\'', "'\\''");
    format!("printf '%s\\n' '{input}' | {{ {command}\n}}")
}

/// Replaces the paths of PID 1's output, which another user may not open, by a copy of the job's stdout on
/// descriptor 7. `/dev/stdout` would not do, because it follows the redirections in `script`.
fn with_own_output(script: String, place: &str, plan: &mut Plan) -> String {
    let replaced = script.replace("/proc/1/fd/1", "/dev/fd/7").replace("/proc/1/fd/2", "/dev/fd/7");
    if replaced == script {
        return script;
    }
    plan.note(place, "/proc/1/fd/1 and /proc/1/fd/2 become the job's log, because only root may open them");
    format!("exec 7>&1; {replaced}")
}
