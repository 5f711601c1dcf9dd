//! Previews a command that destroys data, and asks before it runs on a terminal.
//!
//! Without a terminal there is no question, so scripts need no flag.

use std::io::{IsTerminal as _, Write as _};

use anyhow::Context as _;
use clap::Args;
use ringhold_client::bodies::Verbatim;
use serde::de::DeserializeOwned;

use crate::client::{Client, ClientArgs, Effect};
use crate::{Exit, print_stderr, print_stdout};

/// The flags of a command that destroys data.
#[derive(Args, Clone, Debug)]
pub(crate) struct ConfirmArgs {
    /// Do not ask for confirmation on a terminal
    #[arg(long, short)]
    yes: bool,
    /// Print the effect and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// A request that changes nothing, and the description of a command's effect from its response.
pub(crate) struct Preview<'a, T> {
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
    pub(crate) describe: &'a dyn Fn(&T) -> anyhow::Result<String>,
}

impl ConfirmArgs {
    /// Runs `action`, unless this is a dry run or the user declines.
    pub(crate) fn guard<T: DeserializeOwned>(
        &self,
        args: &ClientArgs,
        preview: &Preview<'_, T>,
        action: impl FnOnce() -> anyhow::Result<Exit>,
    ) -> anyhow::Result<Exit> {
        let is_interactive = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
        if !self.dry_run && (self.yes || !is_interactive) {
            return action();
        }
        let client = Client::new(args)?;
        let Verbatim { body, json } =
            client.send(Effect::Read, preview.method, preview.path, &[], &[])?.json()?;
        let effect = (preview.describe)(&body)?;
        if self.dry_run {
            let text = if args.json { format!("{json}\n") } else { effect };
            return print_stdout(text);
        }
        if is_confirmed(&effect, client.authority()).context("cannot ask: pass --yes")? {
            return action();
        }
        print_stderr("canceled: nothing has changed");
        Ok(Exit::NotDone)
    }
}

fn is_confirmed(effect: &str, authority: &str) -> std::io::Result<bool> {
    write!(std::io::stderr(), "{effect}Continue on {authority}? [y/N] ")?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(matches!(line.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
