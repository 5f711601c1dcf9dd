//! `ringhold user`: manages the users that the cluster stores, through the `ACL` command.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use ringhold_client::bodies::CommandResult;
use ringhold_host::text::read_text;
use ringhold_types::text::content_lines;
use serde_json::{Value, json};

use crate::client::{Client, ClientArgs, Effect, encoded, report_error, send_and_print};
use crate::{Exit, format, print_stderr};

/// The flags of `user`.
#[derive(Args, Clone, Debug)]
pub(crate) struct UsersArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// List the users with their rules, in the format of an ACL file
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Create a user, or add rules to one
    Set {
        /// User name
        name: String,
        /// ACL rules, such as '~cache:*' role=read-only bind=pages. Put -- before the first rule
        /// that starts with a dash
        rules: Vec<String>,
        /// Replace the passwords with the lines of this file, and enable the user unless a
        /// rule is `off`
        #[arg(long, value_name = "FILE")]
        new_password_file: Option<PathBuf>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Delete a user
    Del {
        /// User name
        name: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Store the users of an ACL file in the cluster, replacing those with the same names
    Load {
        /// File with lines of the form: user NAME RULE...
        file: PathBuf,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Runs `ringhold user`.
pub(crate) fn run(args: &UsersArgs) -> anyhow::Result<Exit> {
    match &args.action {
        Action::List { client } => acl(client, &["LIST"], |lines| {
            let lines = lines.as_array().into_iter().flatten();
            lines.map(|line| format::escaped(line.as_str().unwrap_or_default()) + "\n").collect()
        }),
        Action::Set { name, rules, new_password_file, client } => {
            if rules.iter().any(|rule| rule.starts_with(['>', '<'])) {
                bail!("other users can see a password on a command line: use --new-password-file");
            }
            let login = new_password_file.as_deref().map(password_rules).transpose()?;
            let enables = login.is_some() && !rules.iter().any(|it| it.eq_ignore_ascii_case("off"));
            let rules = rules.iter().chain(login.iter().flatten()).map(String::as_str);
            let rules = rules.chain(enables.then_some("on"));
            let args: Vec<_> = ["SETUSER", name].into_iter().chain(rules).collect();
            let exit = acl(client, &args, |_| String::new())?;
            if let Ok(client) = Client::new(client) {
                let warnings = obstacles(&client, name);
                warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
            }
            Ok(exit)
        }
        Action::Del { name, client } => acl(client, &["DELUSER", name], |count| {
            if count == 0 { "there is no such user\n" } else { "" }.to_owned()
        }),
        Action::Load { file, client } => load(file, client),
    }
}

/// Returns the reasons why a user cannot work yet, as far as the caller may read them.
fn obstacles(client: &Client, name: &str) -> Vec<String> {
    let body = json!({ "command": ["ACL", "LIST"] }).to_string();
    let response = client.send(Effect::Read, "POST", "/v1/commands", &[], body.as_bytes());
    let users = response.and_then(|it| it.json::<CommandResult<Vec<Value>>>());
    let start = format!("user {name} ");
    let mut lines = users.iter().flat_map(|it| &it.result).filter_map(Value::as_str);
    let Some(rules) = lines.find_map(|line| line.strip_prefix(&start)) else { return Vec::new() };
    let rules = Vec::from_iter(rules.split(' '));
    let has_login = rules.iter().any(|rule| *rule == "nopass" || rule.starts_with('#'));
    let login = match (rules.contains(&"off"), has_login) {
        (true, true) => Some("is disabled: the rule `on` enables it"),
        (true, false) => Some("is disabled: --new-password-file enables it"),
        (false, false) => Some("has no password and cannot log in: pass --new-password-file"),
        (false, true) => None,
    };
    let bound = rules.iter().find_map(|rule| rule.strip_prefix("bind="));
    let missing = bound.filter(|it| client.lacks(&format!("/v1/ns/{}", encoded(it)))).map(|it| {
        format!("is bound to the namespace {it}, which does not exist: run `ringhold ns set {it}`")
    });
    let reasons = login.into_iter().chain(missing.as_deref());
    reasons.map(|reason| format::escaped(&format!("the user {name} {reason}"))).collect()
}

fn password_rules(path: &Path) -> anyhow::Result<Vec<String>> {
    let rule = |(_, line): (usize, String)| match line.strip_prefix("sha256:") {
        Some(digest) => format!("#{digest}"),
        None => format!(">{line}"),
    };
    let passwords = read_lines(path)?.into_iter().map(rule);
    Ok(std::iter::once("resetpass".to_owned()).chain(passwords).collect())
}

fn load(path: &Path, client: &ClientArgs) -> anyhow::Result<Exit> {
    let (lines, mut commands) = (read_lines(path)?, Vec::new());
    for (number, line) in &lines {
        let words: Vec<_> = line.split_whitespace().collect();
        let ["user", name, rules @ ..] = &words[..] else {
            bail!("{}, line {number}: expected `user NAME RULE...`", path.display());
        };
        commands.push((number, [&["SETUSER", name, "reset"], rules].concat()));
    }
    // Changing the default user may end this client's own access.
    commands.sort_by_key(|(_, args)| args[1] == "default");
    for (number, args) in commands {
        let exit = acl(client, &args, |_| format!("stored {}\n", args[1])).or_else(report_error)?;
        if exit != Exit::Done {
            print_stderr(&format!("stopped at line {number} of {}", path.display()));
            return Ok(exit);
        }
    }
    Ok(Exit::Done)
}

/// Returns the numbered lines of a file, without blank lines and comments.
fn read_lines(path: &Path) -> anyhow::Result<Vec<(usize, String)>> {
    let text = read_text(path).with_context(|| format!("cannot read {}", path.display()))?;
    let lines: Vec<_> = content_lines(&text).map(|(number, line)| (number, line.into())).collect();
    if lines.is_empty() {
        bail!("{} has only blank lines and comments", path.display());
    }
    Ok(lines)
}

fn acl(
    client: &ClientArgs,
    args: &[&str],
    text: impl Fn(&Value) -> String,
) -> anyhow::Result<Exit> {
    let command = [&["ACL"], args].concat();
    let body = json!({ "command": command }).to_string();
    let effect = if args == ["LIST"] { Effect::Read } else { Effect::Write };
    let text = |it: &CommandResult<Value>| text(&it.result);
    send_and_print(client, effect, "POST", "/v1/commands", body.as_bytes(), text)
}
