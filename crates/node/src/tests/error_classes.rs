//! Tests that clients classify the errors that the handlers write.

use ringhold_request::error::class::{ErrorClass, SCRIPT_ERROR, classify, classify_script};
use ringhold_request::error::{Failure, Fault};
use ringhold_request::output::Output;
use ringhold_store::entry::UpdateError;

use crate::commands::{
    http, {self},
};

/// Returns the error that `write` produces, without the leading `-` and the line break.
fn written(write: impl FnOnce(&mut Output)) -> Vec<u8> {
    let mut out = Output::default();
    write(&mut out);
    out.bytes[1..out.bytes.len() - 2].to_vec()
}

#[test]
fn resp_errors_map_to_their_http_equivalents() {
    let fault = |fault| written(|out| commands::write_fault(fault, out));
    for (error, http) in [
        (fault(Fault::InDoubt), http::in_doubt()),
        (fault(Fault::NotServed), http::not_served()),
        (fault(Fault::Down), http::cluster_down()),
        (fault(Fault::TooFewReplicas), http::too_few_replicas()),
        (written(commands::write_overloaded), http::overloaded()),
        (written(commands::write_no_memory), http::no_memory()),
        (written(commands::write_too_slow), http::too_slow()),
        (b"ERR max number of clients reached".to_vec(), http::too_many_connections()),
    ] {
        let ErrorClass { status, code, closes_connection } = classify(&error);
        assert_eq!((status, code), (http.status, http.code));
        assert_eq!(closes_connection, http.used.is_none(), "{code}");
    }
    for (failure, status, code) in [
        (UpdateError::Full { retry: true }.into(), 503, "no-room-now"),
        (UpdateError::Full { retry: false }.into(), 507, "no-room"),
        (UpdateError::TooManySpaces { max: 64 }.into(), 507, "too-many-namespaces"),
        (UpdateError::TooLarge { len: 2, max: 1 }.into(), 413, "value-too-large"),
        (UpdateError::KeyTooLong { len: 2, max: 1 }.into(), 413, "key-too-long"),
        (Failure::NOT_INTEGER, 409, "not-an-integer"),
        (Failure::WRONG_TYPE, 409, "wrong-type"),
        (Failure::OVERFLOW, 409, "overflow"),
        (Failure::SYNTAX, 400, "bad-command"),
    ] {
        let Failure { text, .. } = failure;
        let actual = classify(text.as_bytes());
        assert_eq!(actual, ErrorClass { status, code, closes_connection: false }, "{text}");
    }
}

#[test]
fn script_is_retried_only_for_faults_of_the_cluster() {
    for fault in [Fault::InDoubt, Fault::NotServed, Fault::Down, Fault::TooFewReplicas] {
        let mut out = Output::default();
        commands::write_fault(fault, &mut out);
        assert_eq!(classify_script(&out.bytes[1..]), classify(&out.bytes[1..]));
    }
    assert_eq!(classify_script(b"TRYAGAIN there is no room").code, SCRIPT_ERROR);
}
