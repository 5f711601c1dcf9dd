//! `ringhold clients`: lists the RESP connections of all nodes.

use clap::Args;
use ringhold_client::bodies::{Clients, ConnectedClient};
use ringhold_types::size::ByteSize;

use crate::Exit;
use crate::client::{ClientArgs, encoded, get_and_print};
use crate::format::{escaped, table};

/// The flags of `clients`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClientsArgs {
    /// Show only clients with this text in their node, address, name, user or library
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Figure to sort by, highest first
    #[arg(long, default_value = "commands", value_parser = ["commands", "memory", "idle", "age"])]
    sort: String,
    /// Number of clients to show
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold clients`.
pub(crate) fn run(args: &ClientsArgs) -> anyhow::Result<Exit> {
    let filter = encoded(args.filter.as_deref().unwrap_or_default());
    let path = format!("/v1/clients?filter={filter}&sort={}&limit={}", args.sort, args.limit);
    get_and_print(&args.client, &path, listing)
}

fn listing(Clients { count, clients, unreported }: &Clients) -> String {
    let head =
        ["NODE", "ID", "ADDRESS", "NAME", "USER", "AGE", "IDLE", "COMMANDS", "MEMORY", "LAST"];
    let mut parts = vec![match clients.len() {
        0 => "no clients\n".to_owned(),
        _ => table(head, clients.iter().map(row)),
    }];
    if *count > clients.len() as u64 {
        parts.push(format!("{} of {count} clients: raise --limit to see more\n", clients.len()));
    }
    if !unreported.is_empty() {
        let names = escaped(&unreported.join(", "));
        parts.push(format!("no report from {names}: unresponsive\n"));
    }
    parts.concat()
}

fn row(client: &ConnectedClient) -> [String; 10] {
    let text = |text: &str| if text.is_empty() { "-".to_owned() } else { escaped(text) };
    [
        text(&client.node),
        client.id.to_string(),
        text(&client.address),
        text(&client.name),
        text(&client.user),
        format!("{} s", client.age_s),
        format!("{} s", client.idle_s),
        client.commands.to_string(),
        ByteSize(client.memory_bytes).to_string(),
        text(client.last_command.as_deref().unwrap_or_default()),
    ]
}
