//! The `HOST:PORT` addresses that a node announces in place of its listen addresses.

use std::net::SocketAddr;

use ringhold_cluster::map::node::ADDRESS_LEN_MAX;

use super::SettingsError;

/// Checks that others can connect to `address`, and that it is safe to quote in a reply.
pub(super) fn check_announced(setting: &'static str, address: &str) -> Result<(), SettingsError> {
    check_host_and_port(setting, address)?;
    let reason = match address.parse::<SocketAddr>() {
        Ok(literal) if literal.ip().to_canonical().is_unspecified() => {
            "is a wildcard, which nobody can connect to: give the address or name at which this \
             node is reached"
        }
        Ok(_) => return Ok(()),
        Err(_) if name_of(address).is_some() => return Ok(()),
        Err(_) => {
            "is invalid: expected HOST:PORT, such as cache-1:7380, 10.0.0.1:7380 or [fd00::1]:7380"
        }
    };
    Err(SettingsError::new(setting, format!("`{}` {reason}", address.escape_debug())))
}

/// Returns the host of `HOST:PORT` if it is a valid name and not an IP address.
pub(super) fn name_of(address: &str) -> Option<&str> {
    let (host, _) = address.rsplit_once(':')?;
    let is_valid = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    // The resolver reads digits and dots as an IPv4 address, and `0` as the wildcard.
    let is_numeric = host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    (is_valid && !is_numeric).then_some(host)
}

/// Checks that `address` has the form `HOST:PORT`.
pub(super) fn check_host_and_port(
    setting: &'static str,
    address: &str,
) -> Result<(), SettingsError> {
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    if port.is_none_or(|port| port == 0) || address.len() > ADDRESS_LEN_MAX {
        let reason = format!("invalid address `{address}`: expected HOST:PORT");
        return Err(SettingsError::new(setting, reason));
    }
    Ok(())
}
