//! Generates `docs/configuration.md` and the man pages from the command line. The generators are tests, so that the
//! program does not contain them. To write the files:
//!
//!     VARVE_GENERATE=1 cargo test -p varve --lib reference
//!     VARVE_MAN_DIR=/tmp/man cargo test -p varve --lib man_pages

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;

use clap::builder::StyledStr;
use clap::{Arg, Command};
use clap_mangen::Man;

use crate::cli;
use crate::config::settings;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// With this variable set, the test writes `docs/configuration.md` instead of comparing it.
const WRITE: &str = "VARVE_GENERATE";
/// With this variable set, the test writes the man pages to that directory. `.ci/package` sets it.
const MAN_DIR: &str = "VARVE_MAN_DIR";
const OUT_OF_DATE: &str = "is out of date: run `VARVE_GENERATE=1 cargo test -p varve --lib reference`";

const INTRODUCTION: &str = "\
# Configuration

Each setting of a server can be given in three ways. A flag replaces an environment variable, and both replace the file:

| | |
|---|---|
| flag of `varve server` | `--data-dir /var/lib/varve` |
| environment variable | `VARVE_DATA_DIR=/var/lib/varve` |
| YAML file, named by `--config-file` | `data-dir: /var/lib/varve` |

Unknown settings are errors. Sizes have the units `KiB`, `MiB`, `GiB` and `TiB`; times have `ms`, `s`, `m`, `h`, `d` and `w`.
Topics can have a retention, a segment size and a record size of their own: see `varve topic alter --help`.

Changed settings take effect when the server restarts. Check them first with `varve server --check`. The files in
[Security](#security) and the gossip key are loaded without a restart. Use the same [settings for topics](#topics) on
all servers.

*This page is generated from `crates/varve/src/config/settings.rs`.*
";

#[test]
fn configuration_page_matches_the_settings() {
    let path = Path::new(REPOSITORY).join("docs/configuration.md");
    let page = configuration_page();
    if std::env::var_os(WRITE).is_some() {
        return fs::write(path, page).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == page, "docs/configuration.md {OUT_OF_DATE}");
}

#[test]
fn man_pages_are_generated() {
    // `varve help` needs no pages of its own.
    let mut command = cli::command().disable_help_subcommand(true);
    command.build();
    let mut pages = BTreeMap::new();
    add_man_pages(&command, None, &mut pages);

    assert!(pages["varve.1"].contains(".SH \"EXIT STATUS\""));
    let page = &pages["varve-topic-create.1"];
    for part in [".SH EXAMPLES", ".SH OPTIONS", r"\-\-partitions", r"\fBvarve\-topic\fR(1)"] {
        assert!(page.contains(part), "{part} is missing in:\n{page}");
    }

    if let Some(directory) = std::env::var_os(MAN_DIR) {
        fs::create_dir_all(&directory).unwrap();
        for (name, page) in &pages {
            fs::write(Path::new(&directory).join(name), page).unwrap();
        }
    }
}

fn configuration_page() -> String {
    let mut page = INTRODUCTION.to_owned();
    let mut heading = None;
    for argument in settings::arguments() {
        if argument.get_help_heading() != heading.as_deref() {
            heading = argument.get_help_heading().map(str::to_owned);
            let title = heading.as_deref().unwrap_or_default();
            write!(page, "\n## {title}\n\n| setting | value | default | |\n|---|---|---|---|\n")
                .expect("written");
        }
        page.push_str(&row(&argument));
    }
    page
}

fn row(argument: &Arg) -> String {
    let code = |text: String| if text.is_empty() { text } else { format!("`{}`", text.replace('|', "\\|")) };
    let value = argument.get_value_names().unwrap_or_default().join(" ");
    let default: Vec<_> = argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let key = settings::key(argument);
    format!("| `{key}` | {} | {} | {help} |\n", code(value), code(default.join(",")))
}

/// Adds the page of a command and of its subcommands, by file name.
fn add_man_pages(command: &Command, parent: Option<&str>, pages: &mut BTreeMap<String, String>) {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    pages.insert(format!("{name}.1"), man_page(command, name, parent));
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        add_man_pages(subcommand, Some(name), pages);
    }
}

fn man_page(command: &Command, name: &str, parent: Option<&str>) -> String {
    let man = Man::new(command.clone());
    // Without date and version, so that the page changes only with the command.
    let mut page =
        format!(".TH \"{}\" 1 \"\" Varve \"Varve Manual\"\n", roff(&name.to_uppercase())).into_bytes();
    man.render_name_section(&mut page).unwrap();
    man.render_synopsis_section(&mut page).unwrap();
    man.render_description_section(&mut page).unwrap();
    let text = |text: Option<&StyledStr>| text.map(ToString::to_string).unwrap_or_default();
    let notes = text(command.get_after_help());
    let (notes, exit_codes) = notes.split_once("Exit codes: ").unwrap_or((&notes, ""));
    page.extend(roff_text(notes).bytes());
    if let Some(examples) = text(command.get_before_help()).strip_prefix("Examples:\n") {
        page.extend(format!(".SH EXAMPLES\n{}", roff_text(examples)).bytes());
    }
    if command.get_arguments().any(|argument| !argument.is_hide_set()) {
        man.render_options_section(&mut page).unwrap();
    }
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page).unwrap();
    }
    if !exit_codes.is_empty() {
        page.extend(format!(".SH \"EXIT STATUS\"\n{}", roff_text(exit_codes)).bytes());
    }
    if let Some(parent) = parent {
        page.extend(format!(".SH \"SEE ALSO\"\n\\fB{}\\fR(1)\n", roff(parent)).bytes());
    }
    String::from_utf8(page).unwrap()
}

/// Converts paragraphs of text. Indented lines keep their line breaks.
fn roff_text(text: &str) -> String {
    let mut page = String::new();
    let mut in_block = false;
    for line in text.trim_end().lines() {
        let block_line = line.strip_prefix("  ");
        if block_line.is_some() != in_block {
            page.push_str(if in_block { ".fi\n.RE\n" } else { ".RS 4\n.nf\n" });
            in_block = !in_block;
        }
        match block_line.unwrap_or(line) {
            "" => page.push_str(".PP\n"),
            line => writeln!(page, "{}", roff(line)).unwrap(),
        }
    }
    if in_block {
        page.push_str(".fi\n.RE\n");
    }
    if page.is_empty() || page.starts_with('.') { page } else { format!(".PP\n{page}") }
}

/// Escapes a line of text.
fn roff(line: &str) -> String {
    let line = line.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq").replace('`', "\\(ga");
    if line.starts_with('.') { format!("\\&{line}") } else { line }
}
