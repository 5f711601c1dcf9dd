//! Classifies RESP errors by their text: as HTTP statuses and problem codes, as memcached errors,
//! and as faults of the cluster.
//!
//! Errors travel between nodes and to clients as text, and released versions match these prefixes,
//! so they must not change.

use ringhold_wire::memcache::encode::ErrorKind;

use super::Fault;

/// The problem code of a script that failed, and whose earlier writes may remain.
pub const SCRIPT_ERROR: &str = "script-error";
/// The problem code of a write that was not executed, because its reply cannot be recorded now.
pub const ID_REFUSED: &str = "request-id-refused";

/// Follows the code of a fault if the client must repeat only that command, and not its pipeline.
pub const ALONE_SUFFIX: &str = "_ALONE";

/// The HTTP equivalent of a RESP error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorClass {
    /// HTTP status code.
    pub status: u16,
    /// Stable problem code, as used in HTTP responses.
    pub code: &'static str,
    /// Whether the node ignores all further requests on the connection.
    pub closes_connection: bool,
}

/// An error prefix with its HTTP status and problem code.
type PrefixMapping = (&'static str, u16, &'static str);

/// Errors that leave the connection open. The first matching prefix wins.
const COMMAND_ERRORS: &[PrefixMapping] = &[
    ("ERR update version is stale", 412, "precondition-failed"),
    ("ERR value is not an integer", 409, "not-an-integer"),
    ("ERR increment or decrement would overflow", 409, "overflow"),
    ("ERR STALEFOR needs a time to live", 400, "missing-ttl"),
    ("ERR invalid expire time", 400, "bad-ttl"),
    ("ERR value of ", 413, "value-too-large"),
    ("ERR string exceeds maximum allowed size", 413, "value-too-large"),
    ("ERR key of ", 413, "key-too-long"),
    ("ERR there are ", 507, "too-many-namespaces"),
    ("WRONGTYPE ", 409, "wrong-type"),
    ("OOM ", 507, "no-room"),
    ("MISCONF ", 507, "no-room"),
    ("INDOUBT ", 504, "in-doubt"),
    ("IDREFUSED ", 503, ID_REFUSED),
    ("IDREUSED ", 422, "idempotency-key-reused"),
    ("IDINVALID ", 400, "bad-request-id"),
    ("TRYAGAIN there is no room", 503, "no-room-now"),
    ("TRYAGAIN ", 503, "not-served"),
    ("LOADING ", 503, "not-served"),
    ("CLUSTERDOWN ", 503, "cluster-down"),
    ("NOREPLICAS ", 503, "too-few-copies"),
    ("TRYAGAIN_ALONE ", 503, "not-served"),
    ("LOADING_ALONE ", 503, "not-served"),
    ("CLUSTERDOWN_ALONE ", 503, "cluster-down"),
    ("NOREPLICAS_ALONE ", 503, "too-few-copies"),
    // Ringhold nodes do not send these in the view where any node serves all keys. They too mean
    // that the request was not executed.
    ("MOVED ", 503, "not-served"),
    ("ASK ", 503, "not-served"),
    ("MASTERDOWN ", 503, "not-served"),
    ("READONLY ", 503, "not-served"),
    ("NOAUTH ", 401, "unauthorized"),
    ("NOPERM ", 403, "forbidden"),
    ("ERR too many failed logins", 429, "too-many-logins"),
    ("WRONGPASS ", 401, "unauthorized"),
    ("ERR unknown command", 501, "unknown-command"),
];

/// Errors after which the node closes the connection.
const CONNECTION_ERRORS: &[PrefixMapping] = &[
    ("TRYAGAIN too many bytes", 503, "too-much-in-flight"),
    ("OOM the request is too long", 507, "no-room"),
    ("ERR max number of clients", 503, "too-many-connections"),
    ("ERR the command comes too slowly", 408, "request-too-slow"),
    ("ERR Protocol error: unauthenticated ", 401, "unauthorized"),
    ("ERR Protocol error: invalid bulk length", 413, "value-too-large"),
    ("ERR Protocol error: ", 400, "bad-command"),
];

/// The starts of the errors that come from routing a script, and not from running it.
const ROUTING_ERRORS: [&str; 20] = [
    "MISCONF Errors writing",
    "TRYAGAIN_ALONE ",
    "LOADING_ALONE ",
    "CLUSTERDOWN_ALONE ",
    "NOREPLICAS_ALONE ",
    "IDREFUSED ",
    "IDREUSED ",
    "IDINVALID ",
    "LOADING Redis is",
    "TRYAGAIN the key's slot is",
    "TRYAGAIN too many bytes",
    "OOM the request is too long",
    "CLUSTERDOWN The cluster",
    "NOREPLICAS Not enough",
    "INDOUBT ",
    "NOAUTH ",
    "NOPERM ",
    "ERR max number of clients",
    "ERR the command comes too slowly",
    "ERR Protocol error: ",
];

/// Classifies a RESP error, given without the leading `-` and the line break.
#[must_use]
pub fn classify(error: &[u8]) -> ErrorClass {
    let is_match = |(prefix, ..): &&PrefixMapping| error.starts_with(prefix.as_bytes());
    let find = |known: &'static [PrefixMapping]| known.iter().find(is_match).copied();
    if let Some((_, status, code)) = find(CONNECTION_ERRORS) {
        return ErrorClass { status, code, closes_connection: true };
    }
    let (_, status, code) = find(COMMAND_ERRORS).unwrap_or(("", 400, "bad-command"));
    ErrorClass { status, code, closes_connection: false }
}

/// Returns the error message without its leading uppercase code. The code is either the generic
/// `ERR` or already represented by the problem code.
#[must_use]
pub fn detail(error: &[u8]) -> &[u8] {
    let end = error.iter().position(|byte| !byte.is_ascii_uppercase());
    match end.map(|end| error.split_at(end)) {
        Some(([_, _, ..], [b' ', rest @ ..])) => rest,
        _ => error,
    }
}

/// Classifies the error reply to a command other than a script.
#[must_use]
pub fn classify_command(error: &[u8]) -> ErrorClass {
    match classify(error) {
        class if error.starts_with(b"CROSSSLOT ") => ErrorClass { code: "cross-slot", ..class },
        // The caller chose the command, so this is not a defect of the server.
        class @ ErrorClass { status: 501, .. } => ErrorClass { status: 400, ..class },
        class => class,
    }
}

/// Classifies the error reply to a script. An error of a command inside it must not cause a retry.
#[must_use]
pub fn classify_script(error: &[u8]) -> ErrorClass {
    if ROUTING_ERRORS.iter().any(|start| error.starts_with(start.as_bytes())) {
        return classify(error);
    }
    let is_missing = error.starts_with(b"NOSCRIPT ");
    let (status, code) = if is_missing { (404, "no-such-script") } else { (409, SCRIPT_ERROR) };
    ErrorClass { status, code, closes_connection: false }
}

/// Returns the kind and the message of the memcached error for a RESP error. Returns `None` for a
/// value that is too large, for which that protocol has a fixed reply.
#[must_use]
pub fn for_memcached(text: &[u8]) -> Option<(ErrorKind, &[u8])> {
    let mut words = text.splitn(2, |&byte| byte == b' ');
    let (code, rest) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    Some(match code {
        b"TOOLARGE" => return None,
        b"NOTNUMERIC" => (ErrorKind::NotNumeric, rest),
        b"NOAUTH" | b"NOPERM" | b"WRONGPASS" => (ErrorKind::Denied, text),
        b"WRONGTYPE" => (ErrorKind::Invalid, text),
        b"OOM" => (ErrorKind::OutOfMemory, &b"out of memory storing object"[..]),
        b"TRYAGAIN" | b"CLUSTERDOWN" | b"NOREPLICAS" | b"LOADING" | b"READONLY" => {
            (ErrorKind::Temporary, text)
        }
        b"ERR" => (ErrorKind::Internal, rest),
        _ => (ErrorKind::Internal, text),
    })
}

impl Fault {
    /// Returns whether a RESP reply is an error that a handover or failover in progress can cause.
    pub fn is_transient(reply: &[u8]) -> bool {
        reply.starts_with(b"-TRYAGAIN ") || reply.starts_with(b"-INDOUBT ")
    }

    /// Classifies a RESP reply by the error codes that nodes give to faults.
    /// Returns `None` for any other reply.
    pub fn from_reply(reply: &[u8]) -> Option<Self> {
        match reply.strip_prefix(b"-")?.split(u8::is_ascii_whitespace).next()? {
            b"TRYAGAIN" | b"NOREPLICAS" | b"LOADING" => Some(Self::NotServed),
            b"CLUSTERDOWN" => Some(Self::Down),
            b"INDOUBT" => Some(Self::InDoubt),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {

    use ringhold_wire::resp::decode::DecodeError;

    use super::*;

    #[test]
    fn protocol_errors_close_the_connection() {
        for (error, status, code) in [
            (DecodeError::BadArgLen, 413, "value-too-large"),
            (DecodeError::UnauthenticatedArgLen, 401, "unauthorized"),
            (DecodeError::CommandTooLong, 400, "bad-command"),
        ] {
            let actual = classify(error.to_string().as_bytes());
            assert_eq!(actual, ErrorClass { status, code, closes_connection: true }, "{error}");
        }
    }

    #[test]
    fn detail_strips_the_error_code() {
        for (error, expected) in [
            ("ERR syntax error", "syntax error"),
            ("OOM command not allowed", "command not allowed"),
            ("no code", "no code"),
            ("", ""),
        ] {
            assert_eq!(detail(error.as_bytes()), expected.as_bytes());
        }
    }
}
