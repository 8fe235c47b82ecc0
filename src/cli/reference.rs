//! Generates docs/reference/cli.md from the clap definitions.

use clap::{Arg, Command, CommandFactory};

use super::Cli;
use crate::config::reference::{cell, check_generated};

const HEADER: &str = "\
# Command-line reference

<!-- Generated from the clap definitions by `JINDOU_GENERATE=1 cargo test --lib generated`. -->

[Configuration](../operate/configuration.md) covers settings, daemon mode and signals.
`--help` describes any command, and `jindou --version` prints the version and commit.

The options of `jindou` may come before or after a command. Its boolean flags take a value only
after `=`, as in `--ignoreMissingConfig=true`. The exit status is 0 on success, 1 after an error and
2 for an invalid command line. `backup` and `restore` have [more statuses](#jindou-backup).
";

fn synopsis(arg: &Arg) -> String {
    let name = arg.get_value_names().map_or(arg.get_id().to_string(), |names| names.join(" "));
    let Some(long) = arg.get_long() else {
        return if arg.is_required_set() { name } else { format!("[{name}]") };
    };
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    match (arg.get_action().takes_values(), arg.is_require_equals_set()) {
        (_, true) => format!("{short}--{long}[={name}]"),
        (true, false) => format!("{short}--{long} {name}"),
        (false, false) => format!("{short}--{long}"),
    }
}

fn row(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut help = cell(&help.map(ToString::to_string).unwrap_or_default());
    if arg.get_action().takes_values() {
        for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
            help += &format!("<br>`{}`", value.get_name());
            help.extend(value.get_help().map(|text| cell(&format!(": {text}"))));
        }
    }
    let defaults: Vec<_> = arg
        .get_default_values()
        .iter()
        .filter(|value| !value.is_empty())
        .map(|value| format!("`{}`", value.display()))
        .collect();
    let default = if arg.is_required_set() { "required".to_owned() } else { defaults.join(", ") };
    format!("| `{}` | {default} | {help} |\n", synopsis(arg).replace('|', "\\|"))
}

fn rows(command: &Command) -> Vec<String> {
    command.get_arguments().filter(|arg| !arg.is_hide_set()).map(row).collect()
}

fn table(rows: &[String]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    format!("\n| Argument | Default | Description |\n|---|---|---|\n{}", rows.concat())
}

/// Documents one command, without the `shared` rows.
fn section(heading: &str, command: &Command, shared: &[String]) -> String {
    let mut out = format!("\n{heading} {}\n", command.get_name());
    let about = command.get_long_about().or(command.get_about());
    out.extend(about.map(|text| format!("\n{}.\n", text.to_string().trim_end_matches('.'))));
    out.extend(command.get_after_help().map(|text| format!("\n```text\n{text}\n```\n")));
    let mut rows = rows(command);
    rows.retain(|row| !shared.contains(row));
    out + &table(&rows)
}

/// The options that all workloads have in common are listed once.
fn bench_sections() -> String {
    let (bench, workloads) = (jindou_bench::command(), jindou_bench::workloads());
    let is_workload = |command: &&Command| workloads.iter().any(|name| name == command.get_name());
    let shared = visible(&bench)
        .filter(is_workload)
        .map(rows)
        .reduce(|shared, rows| shared.into_iter().filter(|row| rows.contains(row)).collect())
        .unwrap_or_default();
    let mut out = section("##", &bench, &[]);
    out += &format!("\nOptions common to the workloads (`{}`):\n", workloads.join("`, `"));
    out += &table(&shared);
    for command in visible(&bench) {
        out += &section(
            "### jindou bench",
            command,
            if is_workload(&command) { &shared } else { &[] },
        );
    }
    out
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

#[test]
fn generated_reference_is_current() {
    let root = Cli::command();
    let mut page = HEADER.to_owned() + &section("##", &root, &[]);
    for command in visible(&root).filter(|command| command.get_name() != "bench") {
        page += &section("## jindou", command, &[]);
        let heading = format!("### jindou {}", command.get_name());
        page.extend(visible(command).map(|subcommand| section(&heading, subcommand, &[])));
    }
    check_generated("docs/reference/cli.md", &(page + &bench_sections()));
}
