//! The list of commands in `--help`, shell completions and manual pages, generated from the definitions that
//! parse the command line.

use std::fs;
use std::path::PathBuf;

use clap::{Args, CommandFactory, Subcommand};
use clap_complete::Shell;

use super::{Cli, Command};

const NAME: &str = "fastpaca";

/// The headings of `--help`, each with its commands.
const GROUPS: [(&str, &str); 6] = [
    ("Server and cluster", "serve config health cluster advise token"),
    ("Read conversations", "list get events tail window"),
    ("Write conversations", "put append reply compact rewind switch fork delete"),
    ("Move and erase conversations", "export import erase erasures expire"),
    ("Backups, the archive and disks", "backups backup restore archive migrate scrub repair salvage"),
    ("Shell", "completions man"),
];

#[derive(Debug, Args)]
pub(super) struct CompletionsArgs {
    /// The shell that reads them.
    shell: Shell,
}

#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// Write them into this directory, which must exist.
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
}

/// The layout of `fastpaca --help`. clap itself lists all commands under one heading.
pub(super) fn help_template() -> String {
    let all = Command::augment_subcommands(clap::Command::new(NAME));
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        text.push_str(&format!("\n{heading}:\n"));
        for command in names.split(' ').filter_map(|name| all.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            text.push_str(&format!("  {:<12} {about}\n", command.get_name()));
        }
    }
    text + "\nOptions:\n{options}"
}

/// Returns the completion script for a shell.
pub(super) fn completions(args: &CompletionsArgs) -> String {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), NAME, &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// Writes the manual pages and returns their file names.
pub(super) fn man(args: &ManArgs) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", args.out.display());
    clap_mangen::generate_to(Cli::command(), &args.out).map_err(failed)?;
    let mut pages = Vec::new();
    for entry in fs::read_dir(&args.out).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
        if name.starts_with(NAME) && name.ends_with(".1") {
            pages.push(format!("{name}\n"));
        }
    }
    pages.sort_unstable();
    Ok(pages.concat())
}

/// The reference of all commands in Markdown, as in `docs/cli.md`.
pub(super) fn markdown() -> String {
    let mut text = String::new();
    let mut root = Cli::command();
    root.build();
    let mut tables = Vec::new();
    for command in root.get_subcommands().filter(|command| command.get_name() != "help") {
        section(command, NAME, &mut tables, &mut text);
    }
    text
}

/// A command that shares at least this many options with an earlier one refers to that one's table.
const SHARED_ROWS_MIN: usize = 10;

/// Whether the page describes this argument once for all commands, which then only name it in their usage.
fn is_described_once(argument: &clap::Arg) -> bool {
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    ["json", "if_version", "yes"].contains(&argument.get_id().as_str())
        || ["ID of the conversation", "Name of the node"].contains(&help.as_str())
}

/// The usage of a command, with the options that have no row.
fn usage(command: &clap::Command) -> String {
    let options = command.get_arguments().filter(|it| !it.is_positional() && is_described_once(it));
    let options: String = options.map(|option| format!("[{option}] ")).collect();
    let usage = command.clone().render_usage().to_string();
    usage.trim_start_matches("Usage: ").replacen("[OPTIONS]", &format!("{options}[OPTIONS]"), 1)
}

/// Appends the section of a command and of its subcommands. `tables` has the name and rows of each earlier
/// command.
fn section(
    command: &clap::Command,
    parent: &str,
    tables: &mut Vec<(String, Vec<String>)>,
    text: &mut String,
) {
    let name = format!("{parent} {}", command.get_name());
    let below: Vec<&clap::Command> =
        command.get_subcommands().filter(|command| command.get_name() != "help").collect();
    if below.is_empty() || command.get_positionals().next().is_some() {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        text.push_str(&format!("\n### `{name}`\n\n{about}.\n"));
        let usage = usage(command);
        if usage != format!("{name} [OPTIONS]") {
            text.push_str(&format!("\n    {usage}\n"));
        }
        let mut rows: Vec<String> = command.get_arguments().filter_map(row).collect();
        let shared = |earlier: &[String]| rows.iter().filter(|row| earlier.contains(row)).count();
        if let Some((other, earlier)) = tables.iter().find(|(_, rows)| shared(rows) >= SHARED_ROWS_MIN) {
            let options = rows.iter().filter(|row| earlier.contains(row));
            let options: Vec<&str> = options.filter_map(|row| row.split(['`', ' ']).nth(2)).collect();
            text.push_str(&format!("\nAs for `{other}`: `{}`.\n", options.join("`, `")));
            rows.retain(|row| !earlier.contains(row));
        }
        if !rows.is_empty() {
            text.push_str(&format!("\n| Argument | Meaning |\n| --- | --- |\n{}", rows.concat()));
        }
        tables.push((name.clone(), rows));
    }
    below.iter().for_each(|command| section(command, &name, tables, text));
}

/// A table row for an argument; `None` for those that the page describes for all commands.
fn row(argument: &clap::Arg) -> Option<String> {
    let id = argument.get_id().as_str();
    if ["url", "ca", "config", "help"].contains(&id) || is_described_once(argument) {
        return None;
    }
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default().replace('|', "\\|");
    let default: Vec<_> = argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let takes_value = argument.get_action().takes_values();
    let default = if takes_value && !default.is_empty() {
        format!(" [default: {}]", default.join(", "))
    } else {
        String::new()
    };
    let short = argument.get_short().map_or_else(String::new, |short| format!("-{short}, "));
    let aliases = argument.get_visible_aliases().into_iter().flatten();
    let aliases: String = aliases.map(|alias| format!("--{alias}, ")).collect();
    let shown = format!("{short}{aliases}{argument}").replace('|', "\\|");
    Some(format!("| `{shown}` | {help}{default} |\n"))
}
