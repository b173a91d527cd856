//! `sluice runbook` prints the runbook of this release.

use std::process::ExitCode;

use super::exit_status::EXIT_USAGE;
use super::terminal::{print_stderr, print_stdout};

const RUNBOOK: &str = include_str!("../../../docs/operate/runbook.md");

/// Prints the section about one kind of alert, or else all.
pub(super) fn run(alert: Option<&str>) -> ExitCode {
    let Some(text) = alert.map_or(Some(RUNBOOK), section) else {
        print_stderr("There is no such alert. `sluice runbook` prints all of them.");
        return ExitCode::from(EXIT_USAGE);
    };
    print_stdout(with_plain_links(text));
    ExitCode::SUCCESS
}

fn section(alert: &str) -> Option<&'static str> {
    let (_, rest) = RUNBOOK.split_once(&format!("\n### {alert}\n\n"))?;
    rest.split("\n##").next()
}

/// Rewrites Markdown links as their text, with the page or the section in parentheses.
fn with_plain_links(mut markdown: &str) -> String {
    let mut text = String::new();
    while let Some((head, tail)) = markdown.split_once("](")
        && let Some((before, label)) = head.rsplit_once('[')
        && let Some((target, rest)) = tail.split_once(')')
    {
        let target = target.trim_start_matches("../").trim_start_matches('#');
        text += &format!("{before}{label} (see {target})");
        markdown = rest;
    }
    text + markdown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_become_text() {
        let text = with_plain_links("Set [admin], or [move out](../guides/move.md).");
        assert_eq!(text, "Set [admin], or move out (see guides/move.md).");
    }
}
