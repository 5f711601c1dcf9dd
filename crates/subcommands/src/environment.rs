//! Handles `RINGHOLD_*` variables that are empty or unknown.

use std::ffi::OsString;

use clap::Command;

/// Makes `command` and its subcommands treat an empty variable as unset.
pub(crate) fn without_empty(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let value = arg.get_env().and_then(std::env::var_os);
        let is_empty = value.is_some_and(|it| it.as_encoded_bytes().trim_ascii().is_empty());
        if is_empty { arg.env(None::<&'static str>) } else { arg }
    });
    command.mut_subcommands(without_empty)
}

/// Returns a warning for each `RINGHOLD_*` variable that no flag of `command` reads, and for a
/// setting that a node would ignore.
pub(crate) fn warnings(command: &Command, subcommand: Option<&str>) -> Vec<String> {
    let warning = |(name, value): (OsString, OsString)| {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        let is_set = name.starts_with("RINGHOLD_") && !value.trim().is_empty();
        if is_set
            && subcommand == Some("dev")
            && command.find_subcommand("serve").is_some_and(|it| reads(it, &name))
        {
            return Some(format!("ignoring {name}: dev takes only its flags, such as --memory"));
        }
        (is_set && !is_service_link(&name, &value) && !reads(command, &name))
            .then(|| format!("ignoring the unknown variable {}: see --help", name.escape_debug()))
    };
    std::env::vars_os().filter_map(warning).collect()
}

/// Returns whether Kubernetes has set the variable for a service whose name starts with `ringhold`.
fn is_service_link(name: &str, value: &str) -> bool {
    value.starts_with("tcp://")
        || ["_SERVICE_HOST", "_SERVICE_PORT"].iter().any(|part| name.contains(part))
        || name.contains("_PORT_") && name.contains("_TCP")
}

fn reads(command: &Command, name: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_env().is_some_and(|known| known == name))
        || command.get_subcommands().any(|command| reads(command, name))
}

/// Parses the value of a boolean flag or variable.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::is_service_link;

    #[test]
    fn only_variables_of_kubernetes_are_service_links() {
        assert!(is_service_link("RINGHOLD_PORT", "tcp://10.0.0.1:7379"));
        assert!(is_service_link("RINGHOLD_PEERS_SERVICE_PORT_HTTP", "7380"));
        assert!(is_service_link("RINGHOLD_PORT_7379_TCP_ADDR", "10.0.0.1"));
        assert!(!is_service_link("RINGHOLD_PORT", "6379"));
        assert!(!is_service_link("RINGHOLD_HTTP_PORT", "80"));
    }
}
