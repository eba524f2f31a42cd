//! The command line: its commands, and how they report errors.
//!
//! Exit codes: 0 success, 1 failure, 2 a wrong option or setting, 3 an incomplete result. Errors are one line
//! on standard error. Standard output has results only; logs go to standard error.

mod advise;
mod arguments;
mod client;
mod conversations;
mod input;
mod missing;
mod operator;
mod reference;
mod show;
mod signals;
mod spool;

use std::env;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use futures_util::FutureExt;

use self::advise::AdviseArgs;
use self::conversations::{
    append, compact, delete, erase, events, expire, export, fork, get, import, list, put, reply, rewind,
    switch, window,
};
use self::operator::token::{self, TokenArgs};
use self::operator::{archive, backup, cluster, disks, health, run_as, welcome};
use self::reference::{CompletionsArgs, ManArgs};
use crate::backup::{BackupError, Invalid};
use crate::client::ClientError;
use crate::config::{self, ConfigError, LoadedConfig, LogFormat, Origin, ProcessEnvironment};
use crate::{logging, server, trace, version};

/// A wrong option or setting. The same code that clap uses.
const EXIT_USAGE: u8 = 2;
const EXIT_FAILURE: u8 = 1;
/// A backup, an export or a list of erasures was written, but lacks what could not be read. Or such a
/// backup was restored. Or a scrub or a repair has left damage, or has found replicas that differ.
const EXIT_INCOMPLETE: u8 = 3;

/// Stores the conversations of LLM applications, and builds the next request for the model.
///
/// Every setting is a FASTPACA_* variable or a key of the file given by --config; the environment wins.
/// Commands that ask a node send the first of FASTPACA_API_KEY.
#[derive(Debug, Parser)]
#[command(version = version::text(), max_term_width = 100, help_template = reference::help_template())]
pub struct Cli {
    /// Read settings from this TOML file.
    #[arg(long, global = true, value_name = "PATH")]
    config: Option<PathBuf>,

    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the server (the default).
    Serve {
        /// Listen on this port instead of the one in FASTPACA_LISTEN.
        #[arg(long)]
        port: Option<u16>,
        /// Shut down when standard input closes, so that an embedded server does not outlive its parent.
        #[arg(long)]
        stop_on_stdin_close: bool,
    },
    /// Print the settings in force, where each comes from, with secrets masked.
    Config {
        /// Print the commented sample file with every setting instead.
        #[arg(long)]
        sample: bool,
    },
    /// Create a conversation, or change its settings.
    Put(put::PutArgs),
    /// Show a conversation without its messages: its settings, its metadata and its state.
    Get(get::GetArgs),
    /// Append a message to a conversation, or many as lines of JSON.
    Append(append::AppendArgs),
    /// Stream standard input into a conversation as a reply, which others can follow and stop.
    Reply(reply::ReplyArgs),
    /// Print events of a conversation.
    Events(events::EventsArgs),
    /// Print the newest events of a conversation, and follow it with -f.
    Tail(events::TailArgs),
    /// Print a conversation's window: the messages that a model should see.
    Window(window::WindowArgs),
    /// Replace a range of the window by a summary.
    Compact(compact::CompactArgs),
    /// Take the newest events out of the transcript. The log keeps them.
    Rewind(rewind::RewindArgs),
    /// Go back to another version of a message, and to what followed it.
    Switch(switch::SwitchArgs),
    /// Copy a conversation up to an event.
    Fork(fork::ForkArgs),
    /// List conversations: ID, status, version, events, last change.
    List(list::ListArgs),
    /// Make a conversation permanently read-only.
    Delete(delete::DeleteArgs),
    /// Erase conversations from every disk, or redact one message.
    Erase(erase::EraseArgs),
    /// Show the progress of an erasure, or list erasures.
    Erasures(erase::ErasuresArgs),
    /// Give conversations a retention period, so that idle ones are erased. Run it daily.
    Expire(expire::ExpireArgs),
    /// Write conversations with their events as lines of JSON.
    Export(export::ExportArgs),
    /// Import an export. Safe to repeat after a failure.
    Import(import::ImportArgs),
    /// Sign a token with which a browser may read conversations, for trying things out.
    Token(TokenArgs),
    /// Ask whether a node is ready: exit code 0, or 1 with the reason. Made for container health checks.
    Health(health::HealthArgs),
    /// Bring the schema of the archive in FASTPACA_POSTGRES_URL up to date.
    Migrate,
    /// Compare a cluster with its archive, or delete the archive of a cluster that is gone.
    Archive(archive::ArchiveArgs),
    /// Back a cluster up continuously, to a directory or to object storage.
    Backups(backup::continuous::BackupsArgs),
    /// Write everything that a cluster holds to a file, while it serves.
    Backup(backup::BackupArgs),
    /// Fill an empty cluster from a backup or an archive.
    Restore(backup::RestoreArgs),
    /// Verify the files of all nodes now, repair them from other replicas, and list the conversations that no
    /// replica has whole or on which replicas differ.
    Scrub(disks::ScrubArgs),
    /// Bring back messages that no replica has from a backup, or give them up.
    Repair(disks::RepairArgs),
    /// Write a backup of all that is intact in a data directory that cannot start, and list what is lost.
    Salvage(backup::salvage::SalvageArgs),
    /// Show a cluster, and change its members.
    Cluster(cluster::ClusterArgs),
    /// Size, scale and watch a system: what a workload needs, and whether a running one is fine.
    Advise(AdviseArgs),
    /// Print completions for a shell.
    Completions(CompletionsArgs),
    /// Write the manual pages, one for each command.
    Man(ManArgs),
}

/// The reference of all commands, as in `docs/cli.md`.
pub fn reference() -> String {
    reference::markdown()
}

/// Runs the command.
pub fn run(cli: Cli) -> ExitCode {
    let _log = logging::FlushOnExit;
    let settings = || LoadedConfig::load(cli.config.as_deref(), &ProcessEnvironment);
    match cli.command.unwrap_or(Command::Serve { port: None, stop_on_stdin_close: false }) {
        Command::Serve { port, stop_on_stdin_close } => match settings() {
            Ok(settings) => serve(settings.with_port(port), stop_on_stdin_close),
            Err(error) => reject(&error),
        },
        Command::Config { sample: true } => print_output(&config::sample()),
        Command::Advise(args) => advise::run(&args, &settings),
        Command::Completions(args) => print_output(&reference::completions(&args)),
        Command::Man(args) => ended(reference::man(&args).map_err(Failed::from)),
        command => match settings() {
            Ok(settings) => ask_with(command, &settings),
            Err(error) => reject(&error),
        },
    }
}

/// Runs a command that needs the settings. Most of these ask a node.
fn ask_with(command: Command, settings: &LoadedConfig) -> ExitCode {
    let config = settings.config();
    match command {
        Command::Config { .. } => print_output(&settings.render()),
        Command::Put(args) => ask(put::run(&args, config)),
        Command::Get(args) => ask(get::run(&args, config)),
        Command::Append(args) => ask(append::run(&args, config)),
        Command::Reply(args) => ask(reply::run(&args, config)),
        Command::Events(args) => ask(events::events(&args, config)),
        Command::Tail(args) => ask(events::tail(&args, config)),
        Command::Window(args) => ask(window::run(&args, config)),
        Command::Compact(args) => ask(compact::run(&args, config)),
        Command::Switch(args) => ask(switch::run(&args, config)),
        Command::Rewind(args) => ask(rewind::run(&args, config)),
        Command::Fork(args) => ask(fork::run(&args, config)),
        Command::List(args) => ask(list::run(&args, config)),
        Command::Delete(args) => ask(delete::run(&args, config)),
        Command::Erase(args) => ask(erase::erase(&args, config)),
        Command::Erasures(args) => ask(erase::erasures(&args, config)),
        Command::Expire(args) => ask(expire::run(&args, config)),
        Command::Export(args) => ask(export::run(&args, config)),
        Command::Import(args) => ask(import::run(&args, config)),
        Command::Token(args) => ended(token::run(&args, config).map_err(Failed::from)),
        Command::Health(args) => ask(health::run(&args, config)),
        Command::Migrate => ask(archive::migrate(config)),
        Command::Archive(args) => ask(archive::run(&args, config)),
        Command::Backups(args) => ask(backup::continuous::run(&args, config)),
        Command::Backup(args) => ask(backup::run(&args, config)),
        Command::Restore(args) => ask(backup::restore(&args, config)),
        Command::Scrub(args) => ask(disks::scrub(&args, config)),
        Command::Repair(args) => ask(disks::repair(&args, config)),
        Command::Salvage(args) => ask(backup::salvage::run(&args, config)),
        Command::Cluster(args) => ask(cluster::run(&args, config)),
        Command::Serve { .. } | Command::Advise(_) | Command::Completions(_) | Command::Man(_) => {
            unreachable!("they were run without settings, or look at them in their own way")
        }
    }
}

/// Why a command failed, as one line, with its exit code.
struct Failed {
    why: String,
    code: u8,
}

impl From<String> for Failed {
    fn from(why: String) -> Failed {
        Failed { why, code: EXIT_FAILURE }
    }
}

impl From<ClientError> for Failed {
    fn from(error: ClientError) -> Failed {
        error.to_string().into()
    }
}

impl From<BackupError> for Failed {
    fn from(error: BackupError) -> Failed {
        error.to_string().into()
    }
}

impl From<Invalid> for Failed {
    fn from(Invalid(why): Invalid) -> Failed {
        why.into()
    }
}

/// Runs a command to its end and prints its output.
fn ask<E: Into<Failed>>(command: impl Future<Output = Result<String, E>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    ended(match runtime {
        Ok(runtime) => {
            // Boxed, so that the runtime's loop is not compiled again for each command.
            let result = runtime.block_on(command.boxed_local());
            // After a signal, a write may still wait for the reader of a pipe.
            runtime.shutdown_background();
            result.map_err(Into::into)
        }
        Err(error) => Err(error.to_string().into()),
    })
}

fn ended(result: Result<String, Failed>) -> ExitCode {
    match result {
        Ok(text) => print_output(&text),
        Err(_) if show::is_pipe_closed() => ExitCode::SUCCESS,
        Err(Failed { why, code }) => {
            complain(&why);
            ExitCode::from(code)
        }
    }
}

fn serve(settings: LoadedConfig, stop_on_stdin_close: bool) -> ExitCode {
    if let Err(error) = run_as::switch(settings.config()) {
        complain(&error);
        return ExitCode::FAILURE;
    }
    // At a terminal, logs are text unless the user chose a format.
    let is_watched = io::stderr().is_terminal();
    let is_for_people = is_watched && settings.origin("log_format") == Origin::Default;
    match settings.prepare() {
        Ok(mut config) => {
            if is_for_people {
                config.log_format = LogFormat::Text;
            }
            if is_watched {
                let program = env::args_os().next().unwrap_or_else(|| "fastpaca".into());
                // Nothing can be done if standard error is closed.
                let _ = write!(io::stderr(), "{}", welcome::text(&program.to_string_lossy(), &config));
            }
            logging::init(&config);
            if let Some(meant) = config.data_dir_as_meant() {
                tracing::warn!(
                    event = "data_dir_quoted",
                    data_dir = ?config.data_dir,
                    ?meant,
                    "the data lie in a folder whose name has quotes or whitespace around it: move them while the node is stopped"
                );
            }
            if config.is_open_to_others() {
                tracing::warn!(
                    event = "data_dir_open",
                    data_dir = ?config.data_dir,
                    "every user of the machine who gets to this folder can read the messages: chmod 700 ends that"
                );
            }
            if let Some(endpoint) = &config.otlp_endpoint {
                trace::start(endpoint, &config.node_name, config.otlp_sample_one_in);
            }
            server::run(config, stop_on_stdin_close)
        }
        Err(error) => reject(&error),
    }
}

/// Prints a command's output. It is no failure if the reader has closed the pipe (`fastpaca config | head
/// -1`).
fn print_output(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => ExitCode::FAILURE,
        _ => ExitCode::SUCCESS,
    }
}

fn reject(error: &ConfigError) -> ExitCode {
    complain(error);
    ExitCode::from(EXIT_USAGE)
}

/// Prints a remark to standard error.
fn remark(text: &str) {
    complain(&text);
}

fn complain(error: &dyn std::fmt::Display) {
    // Nothing can be done if standard error is closed as well.
    let _ = writeln!(io::stderr(), "fastpaca: {}", show::clean(&error.to_string()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_help_lists_every_command() {
        let help = Cli::command().render_help().to_string();
        for command in Cli::command().get_subcommands() {
            assert!(help.contains(&format!("\n  {} ", command.get_name())), "{help}");
        }
    }

    #[test]
    fn serve_is_the_default_and_the_file_may_be_named_on_either_side() {
        assert!(Cli::parse_from(["fastpaca"]).command.is_none());
        let cli = Cli::parse_from(["fastpaca", "serve", "--config", "a.toml"]);
        assert_eq!(cli.config, Cli::parse_from(["fastpaca", "--config", "a.toml", "serve"]).config);
    }
}
