//! The configuration of k3s's containerd. k3s writes it at every start, from a template and further files.

use super::advice::Lack;
use super::checker::{Check, Checker};
pub use super::facts::ConfigFiles;
use super::facts::Facts;
use super::finding::{Finding, Fix, Need, SYS_RESOURCE};

/// The template for containerd 2, written by the operator or by `node-agent`. It can include k3s's own as `base`.
pub const TEMPLATE: &str = "/var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.tmpl";
/// The template for containerd 1. k3s also uses it for containerd 2 if [`TEMPLATE`] is missing.
pub const OLD_TEMPLATE: &str = "/var/lib/rancher/k3s/agent/etc/containerd/config.toml.tmpl";
/// A file with our settings for containerd 2.
pub const DROP_IN: &str = "/var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.d/50-clusteros.toml";

/// The first line of our files, which distinguishes them from hand-written ones.
const HEADER: &str = "# Written by 'node-agent k3s', as this node has no CAP_SYS_RESOURCE.\n";
/// The setting that makes containerd leave the OOM score of pods unchanged if it may not lower the score.
const RESTRICT_OOM_SCORE: &str = "restrict_oom_score_adj = true";

/// runc gives the first process of each pod a negative OOM score. Without `CAP_SYS_RESOURCE` that fails, and no pod
/// starts, unless [`RESTRICT_OOM_SCORE`] is set.
pub(super) fn oom_score(checker: &Checker<'_>) -> Finding {
    let check = Check(15, "oom-score", Need::Must);
    let Facts { containerd, version, .. } = checker.facts;
    if checker.facts.user_namespace {
        return check.moot("k3s does not need it in a user namespace");
    }

    if checker.facts.has_capability(SYS_RESOURCE) {
        let settings = containerd.settings.as_deref().unwrap_or_default();
        // An earlier start without the capability has written the setting, which is no longer needed.
        if settings.starts_with(HEADER) && settings.contains(RESTRICT_OOM_SCORE) {
            let fixes = vec![Fix::File { path: DROP_IN, text: format!("{HEADER}version = 3\n") }];
            let seen = "containerd still leaves the OOM score of pods unchanged";
            return checker.todo(check, seen, fixes, format!("remove {DROP_IN}"));
        }
        return check.fine("pods can be protected from the OOM killer");
    }

    let seen = format!(
        "{} is missing, so no pod starts unless containerd may leave the OOM score of pods unchanged",
        SYS_RESOURCE.1
    );
    let remedy =
        checker.remedy(Lack::Privilege("start the container with --cap-add SYS_RESOURCE, or with --privileged"));

    let hand_written = hand_written_template(containerd);
    if let Some((_, text)) = hand_written
        && restricts_oom_score(text)
    {
        return check.fine("containerd's template leaves the OOM score of pods unchanged");
    }

    let includes_drop_ins = version.is_none_or(|version| version.includes_files());
    // The template that the operator has to edit, if a drop-in would have no effect.
    let template_to_edit = match hand_written {
        None if version.is_none_or(|version| version.has_containerd_2()) => None,
        None => Some(OLD_TEMPLATE),
        Some((TEMPLATE, text)) if includes_drop_ins && includes_base(text) => None,
        Some((path, _)) => Some(path),
    };
    if let Some(path) = template_to_edit {
        return check.cannot(seen, format!("{remedy}; or write {RESTRICT_OOM_SCORE} for the CRI plugin into {path}"));
    }

    // An older k3s does not make containerd read the drop-in directory. It then needs a template that imports that
    // directory.
    let template = if includes_drop_ins {
        format!("{HEADER}{{{{ template \"base\" . }}}}\n")
    } else {
        let directory = DROP_IN.rsplit_once('/').map_or("", |(directory, _)| directory);
        format!("{HEADER}imports = [\"{directory}/*.toml\"]\n{{{{ template \"base\" . }}}}\n")
    };
    let settings = format!("{HEADER}version = 3\n\n[plugins.'io.containerd.cri.v1.runtime']\n  {RESTRICT_OOM_SCORE}\n");

    let mut fixes = Vec::new();
    // A template of ours that exists is updated even if k3s needs none: its `imports` would be an error in a newer k3s.
    let needs_template = !includes_drop_ins || containerd.template.is_some();
    if hand_written.is_none() && needs_template && containerd.template.as_ref() != Some(&template) {
        fixes.push(Fix::File { path: TEMPLATE, text: template });
    }
    if containerd.settings.as_ref() != Some(&settings) {
        fixes.push(Fix::File { path: DROP_IN, text: settings });
    }

    if fixes.is_empty() {
        return check.fine("containerd leaves the OOM score of pods unchanged");
    }
    checker.todo(check, &seen, fixes, remedy)
}

/// The path and the text of the first template that `node-agent` has not generated.
fn hand_written_template(files: &ConfigFiles) -> Option<(&'static str, &str)> {
    for (path, text) in [(TEMPLATE, &files.template), (OLD_TEMPLATE, &files.old_template)] {
        if let Some(text) = text
            && !text.starts_with(HEADER)
        {
            return Some((path, text.as_str()));
        }
    }
    None
}

fn restricts_oom_score(template: &str) -> bool {
    template.lines().any(|line| normalized(line) == normalized(RESTRICT_OOM_SCORE))
}

/// Whether `template` includes k3s's own template.
fn includes_base(template: &str) -> bool {
    template.lines().any(|line| normalized(line).contains("{{template\"base\".}}"))
}

/// The text without blanks, and without a comment at its end.
fn normalized(text: &str) -> String {
    text.split('#').next().unwrap_or_default().replace([' ', '\t'], "")
}
