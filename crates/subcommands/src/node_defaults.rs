//! On a machine that runs a node, commands take their endpoint, TLS settings and password from the
//! node's configuration file. A flag or a variable overrides each of them, and an endpoint or a
//! profile all of them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use ringhold::settings::{ConfigFile, ListenAddress, Safeguard};
use ringhold_host::text::read_text;

use crate::init::{ADMIN, ADMIN_PASSWORD_FILE, CONFIG_DIR, CONFIG_FILE};
use crate::profile::Profile;

/// The default of `--endpoint`.
const USUAL_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7380);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the defaults for the innermost subcommand, if it connects to a node but names none.
pub(crate) fn profile(matches: &ArgMatches) -> Option<Profile> {
    let (mut name, mut matches) = matches.subcommand()?;
    // Its endpoint depends on the protocol, and it would overwrite keys.
    if name == "bench" {
        return None;
    }
    while let Some(inner) = matches.subcommand() {
        (name, matches) = inner;
    }
    let is_given = |id: &str| {
        matches.try_contains_id(id).is_ok_and(|it| it)
            && matches.value_source(id) != Some(ValueSource::DefaultValue)
    };
    if matches.try_contains_id("endpoint").ok() != Some(true) || is_given("endpoint") {
        return None;
    }
    let path = std::env::var_os("RINGHOLD_CONFIG").filter(|it| !it.is_empty());
    let path = path.map_or_else(|| Path::new(CONFIG_DIR).join(CONFIG_FILE), PathBuf::from);
    // Users who may not read the file keep the usual defaults.
    let file = ConfigFile::read(&path).ok()?;
    if uses_other_node(&file) {
        return None;
    }
    let is_probe = matches!(name, "ready" | "label-pod");
    let allows_plain_text = file.allow_without.iter().flatten().any(|it| *it == Safeguard::Tls);
    // The certificate may not cover the loopback address. A probe detects TLS by itself.
    let is_plain = (is_probe || allows_plain_text) && is_on_loopback(&file);
    let certificate = file.tls_cert_file.as_deref().filter(|_| !is_plain);
    let mut values = vec![
        ("endpoint", endpoint(&file, certificate)),
        // A client can trust the node's own certificate in place of its issuer.
        ("tls-ca-file", certificate.and_then(readable)),
    ];
    if !(is_probe && is_plain || is_given("user") || is_given("password_file")) {
        values.extend(login(&file, &path));
    }
    Some(Profile::of_defaults(values.into_iter().filter_map(|(flag, it)| Some((flag, it?)))))
}

/// Returns whether a node that the file does not describe, such as one of `ringhold dev`, listens
/// at the usual address. Commands keep going to that one.
fn uses_other_node(file: &ConfigFile) -> bool {
    let is_usual = |it: SocketAddr| {
        it == USUAL_ADDRESS || it.ip().is_unspecified() && it.port() == USUAL_ADDRESS.port()
    };
    let own = file.http.as_ref().map(|http| [&http[..], file.admin.as_deref().unwrap_or_default()]);
    own.is_some_and(|own| !own.into_iter().flat_map(tcp_addresses).any(is_usual))
        && TcpStream::connect_timeout(&USUAL_ADDRESS, CONNECT_TIMEOUT).is_ok()
}

/// A Unix socket is left out, because its URL does not tell HTTP from RESP.
fn tcp_addresses(all: &[ListenAddress]) -> impl Iterator<Item = SocketAddr> {
    all.iter().filter_map(|address| match address {
        ListenAddress::Tcp(it) => Some(*it).filter(|it| it.port() != 0),
        ListenAddress::Unix(_) => None,
    })
}

fn first_address(all: Option<&Vec<ListenAddress>>) -> Option<SocketAddr> {
    tcp_addresses(all?).next()
}

/// Returns the address of the listener for commands, unless it is the default.
fn bound_address(file: &ConfigFile) -> Option<SocketAddr> {
    first_address(file.admin.as_ref()).or_else(|| first_address(file.http.as_ref()))
}

fn is_on_loopback(file: &ConfigFile) -> bool {
    bound_address(file).is_none_or(|it| it.ip().is_loopback() || it.ip().is_unspecified())
}

fn endpoint(file: &ConfigFile, certificate: Option<&Path>) -> Option<String> {
    let admin = first_address(file.admin.as_ref());
    let mut address = bound_address(file)?;
    let scheme = if certificate.is_some() { "https" } else { "http" };
    if address.ip().is_unspecified() {
        // The certificate is more likely to cover that than a loopback address.
        let announced =
            file.announce_http.as_ref().filter(|_| scheme == "https" && admin.is_none());
        if let Some(announced) = announced {
            return Some(format!("{scheme}://{announced}"));
        }
        let is_ipv4 = address.is_ipv4();
        address.set_ip(if is_ipv4 {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    Some(format!("{scheme}://{address}"))
}

/// Returns the login of the administrator that `ringhold init` has created, or of the default user.
fn login(file: &ConfigFile, path: &Path) -> [(&'static str, Option<String>); 2] {
    let admin =
        file.acl_file.as_ref().and_then(|_| readable(&path.with_file_name(ADMIN_PASSWORD_FILE)));
    let is_plain = |path: &String| {
        let text = read_text(path.as_ref()).unwrap_or_default();
        crate::access::first_password(&text).is_some_and(|it| !it.starts_with("sha256:"))
    };
    let user = admin.as_ref().map(|_| ADMIN.to_owned());
    let password_file = admin.or_else(|| readable(file.password_file.as_deref()?).filter(is_plain));
    [("user", user), ("password-file", password_file)]
}

/// A pipe is left alone, because reading it would take the node's input.
fn readable(path: &Path) -> Option<String> {
    let is_readable = path.is_file() && std::fs::File::open(path).is_ok();
    path.to_str().filter(|_| is_readable).map(str::to_owned)
}
