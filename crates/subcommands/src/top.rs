//! `ringhold top`: a live view of the cluster in the terminal.

mod polling;
mod screen;

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ringhold_client::bodies::Overview;
use ringhold_types::quantity::parse_duration;
use serde::Deserialize as _;
use serde_json::{Value, json};
use signal_hook::consts::{SIGINT, SIGQUIT, SIGTERM};

use crate::bench::clock;
use crate::client::{Client, ClientArgs};
use crate::format::extended;
use crate::{Exit, print_stdout};
use polling::{CLUSTER, HOT_KEYS, OPERATIONS, OVERVIEW, Update};
use screen::{Resources, Screen};

/// The longest wait for a key press before checking for responses and signals.
const INPUT_WAIT: Duration = Duration::from_millis(100);
/// The figures are marked as stale when an overview is overdue by this much.
const OVERDUE_MAX: Duration = Duration::from_secs(3);

/// The flags of `top`.
#[derive(Args, Clone, Debug)]
pub(crate) struct TopArgs {
    /// Time between updates, from 100ms to 1h
    #[arg(long, default_value = "1s", value_name = "DURATION", value_parser = parse_interval)]
    interval: Duration,
    /// Print one snapshot and exit; implied by --json, and when the output is not a terminal
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold top`.
pub(crate) fn run(args: &TopArgs) -> anyhow::Result<Exit> {
    let client = Client::new(&args.client)?;
    let json = client.get_json(OVERVIEW)?;
    let overview = parse(&json)?;
    if args.once || args.client.json || !std::io::stdout().is_terminal() {
        let data = Resources {
            cluster: client.get_json(CLUSTER).ok(),
            hotkeys: client.get_json(HOT_KEYS).ok(),
            operations: client.get_json(OPERATIONS).ok(),
        };
        let text = if args.client.json {
            format!("{}\n", extended(&json!(data), &json!({ "overview": json })))
        } else {
            Screen::new(overview, data).snapshot()
        };
        return print_stdout(text);
    }
    let updates = polling::start(client, args.client.clone(), args.interval)?;
    let is_stopped = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGQUIT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_stopped))?;
    }
    // This also installs a panic hook that restores the terminal.
    let result = ratatui::try_init().and_then(|terminal| {
        let screen = Screen::new(overview, Resources::default());
        show(terminal, screen, &updates, args.interval, &is_stopped)
    });
    let restored = ratatui::try_restore();
    result.and(restored).context("cannot use the terminal")?;
    Ok(Exit::Done)
}

fn parse(response: &Value) -> anyhow::Result<Overview> {
    Overview::deserialize(response).context("the node's overview is invalid")
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text).map_err(|error| error.to_string())?;
    let is_valid = (INPUT_WAIT..=Duration::from_secs(3600)).contains(&interval);
    if is_valid { Ok(interval) } else { Err("expected 100ms to 1h".to_owned()) }
}

/// Redraws the screen whenever it changes, until the user quits.
fn show(
    mut terminal: DefaultTerminal,
    mut screen: Screen,
    updates: &Receiver<Update>,
    interval: Duration,
    is_stopped: &AtomicBool,
) -> std::io::Result<()> {
    let (mut updated_at, mut is_changed) = (clock::now(), true);
    while !is_stopped.load(Relaxed) {
        for update in updates.try_iter() {
            is_changed = true;
            match update {
                Update::Overview(Ok(it)) => {
                    (screen.overview, screen.error, updated_at) = (it, None, clock::now());
                }
                Update::Overview(Err(error)) => screen.error = Some(format!("{error:#}")),
                Update::Cluster(it) => screen.data.cluster = it,
                Update::HotKeys(it) => screen.data.hotkeys = it,
                Update::Operations(it) => screen.data.operations = it,
            }
        }
        if screen.error.is_none() && clock::now() > updated_at + interval + OVERDUE_MAX {
            (screen.error, is_changed) = (Some("the node is not responding".to_owned()), true);
        }
        if is_changed {
            terminal.draw(|frame| screen.draw(frame.buffer_mut()))?;
        }
        // Any event causes a redraw, which also handles a resize.
        is_changed = event::poll(INPUT_WAIT)?;
        if is_changed && let Event::Key(key) = event::read()? {
            let is_interrupt =
                (key.modifiers, key.code) == (KeyModifiers::CONTROL, KeyCode::Char('c'));
            if is_interrupt || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) {
                break;
            }
            screen.press(key.code);
        }
    }
    Ok(())
}
