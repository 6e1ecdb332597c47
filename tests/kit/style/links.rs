//! Checks that every link between Markdown pages leads to an existing file and heading.

use super::source::{Finding, Source, files, finding, repo};

/// The targets of the Markdown links in a line, except those in code.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let outside = line.split('`').step_by(2);
    outside.flat_map(|text| text.split("](").skip(1)).filter_map(|rest| rest.split_once(')').map(|(link, _)| link))
}

/// The anchor that GitHub creates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || "-_ ".contains(*c));
    kept.flat_map(char::to_lowercase).map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// The anchors of all headings of a page.
fn headings(text: &str) -> impl Iterator<Item = String> {
    let mut is_in_code_block = false;
    let lines = text.lines().filter(move |line| {
        is_in_code_block ^= line.starts_with("```");
        !is_in_code_block && line.starts_with('#')
    });
    lines.map(|line| anchor(line.trim_start_matches('#')))
}

/// The links of a page whose file or heading does not exist.
fn broken(page: &Source) -> Vec<Finding> {
    let directory = page.path.rsplit_once('/').map_or("", |(directory, _)| directory);
    let mut found = Vec::new();
    for (number, line) in page.text.lines().enumerate() {
        for link in links(line).filter(|link| !link.contains("://")) {
            let (path, fragment) = link.split_once('#').map_or((link, None), |(path, fragment)| (path, Some(fragment)));
            let target = repo().join(directory).join(path);
            if !target.exists() {
                found.push(finding(page, number + 1, &format!("there is no {path}")));
            } else if let Some(fragment) = fragment {
                let text = if path.is_empty() {
                    page.text.clone()
                } else {
                    std::fs::read_to_string(target).unwrap_or_default()
                };
                if !headings(&text).any(|heading| heading == fragment) {
                    found.push(finding(page, number + 1, &format!("{path} has no heading #{fragment}")));
                }
            }
        }
    }

    found
}

#[test]
fn every_link_leads_somewhere() {
    let pages: Vec<Source> = files("").into_iter().filter(|source| source.path.ends_with(".md")).collect();
    let count = pages.iter().flat_map(|page| page.text.lines()).flat_map(links).count();
    assert!(count > 40, "{count}");
    super::assert_no_findings(&pages.iter().flat_map(broken).collect::<Vec<_>>());
}

#[test]
fn planted_links_to_nowhere_are_found() {
    for (text, breaches) in [
        ("# A b, `c`\n[a](#a-b-c) [b](../README.md#install) [c](https://a.example/#x) `[d](no.md)`", 0),
        ("[a](no.md)", 1),
        ("```sh\n# code\n```\n[a](#code)", 1),
        ("[a](../README.md#no) [b](../Cargo.toml)", 1),
    ] {
        assert_eq!(broken(&Source::planted("src/PAGE.md", text)).len(), breaches, "{text}");
    }
}
