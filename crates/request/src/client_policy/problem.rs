//! Maps RESP errors to HTTP statuses and problem codes, so that clients apply one retry policy to
//! both protocols.

use super::AttemptOutcome;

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

impl From<ErrorClass> for AttemptOutcome {
    fn from(class: ErrorClass) -> Self {
        Self::Status(class.status)
    }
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
    ("INDOUBT ", 504, "in-doubt"),
    ("TRYAGAIN there is no room", 503, "no-room-now"),
    ("TRYAGAIN ", 503, "not-served"),
    ("CLUSTERDOWN ", 503, "cluster-down"),
    ("NOREPLICAS ", 503, "too-few-copies"),
    // Ringhold nodes do not send these in the view where any node serves all keys. They too mean
    // that the request was not executed.
    ("MOVED ", 503, "not-served"),
    ("ASK ", 503, "not-served"),
    ("LOADING ", 503, "not-served"),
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
    ("ERR max number of clients", 503, "too-many-connections"),
    ("ERR the command comes too slowly", 408, "request-too-slow"),
    ("ERR Protocol error: unauthenticated ", 401, "unauthorized"),
    ("ERR Protocol error: invalid bulk length", 413, "value-too-large"),
    ("ERR Protocol error: ", 400, "bad-command"),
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
