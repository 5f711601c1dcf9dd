//! `ringhold config`: prints the effective `serve` settings and the source of each.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use ringhold_types::size::ByteSize;
use serde_json::{Map, Value, json};

use crate::serve::{ServeArgs, check, rows, settings};
use crate::{Exit, print_stdout};

/// The flags of `config`: all flags of `serve`, plus the output format.
#[derive(Args, Clone, Debug)]
pub(crate) struct ConfigArgs {
    /// Print the effective settings and the source of each (the default action)
    #[arg(long)]
    show: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    serve: ServeArgs,
}

/// Runs `ringhold config`. `matches` must be the subcommand's matches.
pub(crate) fn show(args: &ConfigArgs, matches: &ArgMatches) -> anyhow::Result<Exit> {
    let file = args.serve.read_file()?;
    let effective = settings(&args.serve)?;
    check(&effective, args.serve.config())?;
    let mut all = Map::new();
    let log = args.serve.log.or_file(&file);
    let log_format = if log.is_json() { "json" } else { "text" };
    let log_rows = [
        ("log_level", log.level().as_str().to_lowercase().into(), file.log_level.is_some()),
        ("log_format", log_format.into(), file.log_format.is_some()),
    ];
    for (id, value, is_in_file) in rows::shown(&effective, &file).into_iter().chain(log_rows) {
        let name = &*id.replace('_', "-");
        let origin = match matches.value_source(id) {
            Some(ValueSource::CommandLine) => "command line".to_owned(),
            Some(ValueSource::EnvVariable) => {
                format!("environment: RINGHOLD_{}", id.to_ascii_uppercase())
            }
            _ if is_in_file => {
                let path = args.serve.config().map(|path| path.display().to_string());
                format!("file: {}", path.unwrap_or_default())
            }
            _ => "default".to_owned(),
        };
        if args.json {
            all.insert(name.to_owned(), json!({ "value": value, "origin": origin }));
        } else if value.is_null() {
            print_stdout(format!("# {name} is not set\n"))?;
        } else {
            // Use the configuration file's syntax, so that the output is a valid file.
            // A size that has no exact unit stays in bytes, with the rounded size in the comment.
            let is_size = matches!(name, "memory" | "max-value" | "max-in-flight" | "max-pipeline");
            let len = value.as_str().filter(|_| is_size).and_then(|text| text.parse().ok());
            let size = len.map(|len| format!(" ({})", ByteSize(len))).unwrap_or_default();
            print_stdout(format!("{:<58} # {origin}{size}\n", format!("{name} = {value}")))?;
        }
    }
    if args.json {
        print_stdout(format!("{}\n", Value::Object(all)))?;
    }
    Ok(Exit::Done)
}
