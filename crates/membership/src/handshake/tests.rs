//! Tests of the peer handshake.

use super::*;

#[test]
fn proof_is_that_of_the_previous_release() {
    let proof = proof_of(b"key", Side::Dialer, &[1; 32], &[2; 32]);
    assert_eq!(proof[..8], [86, 7, 214, 146, 103, 19, 7, 253]);
}

/// Runs a handshake, delivering the bytes in chunks of `len`, and returns the result on each side.
fn run_handshake(
    listener: &Secret,
    dialer: &Secret,
    len: usize,
) -> [Result<(), HandshakeError>; 2] {
    let (one, greeting) = Handshake::listener(listener.clone(), [1; 32]);
    let two = Handshake::dialer(dialer.clone(), [2; 32]);
    let mut sides = [one, two];
    let (mut inputs, mut outcomes) = ([Vec::new(), Vec::new()], [None, None]);
    let mut in_flight = vec![(1, greeting)];
    while let Some((to, bytes)) = in_flight.pop() {
        for piece in bytes.chunks(len) {
            inputs[to].extend_from_slice(piece);
            if outcomes[to].is_some() {
                continue;
            }
            let (outcome, reply) = match sides[to].step(&mut inputs[to]) {
                Ok(Step::Wait) => continue,
                Ok(Step::Send(reply)) => (None, reply),
                Ok(Step::Done(reply)) => (Some(Ok(())), reply),
                Err((error, reply)) => (Some(Err(error)), reply),
            };
            outcomes[to] = outcome;
            in_flight.push((1 - to, reply));
        }
    }
    outcomes.map(|outcome| outcome.expect("both sides finish the handshake"))
}

#[test]
fn handshake_succeeds_only_with_equal_secrets() {
    let secret = |text| Secret::parse(text).expect("the secret is long enough");
    let (one, other) = (secret("0123456789abcdef\n"), secret("0123456789abcdeg"));
    for len in [1, 7, 100] {
        assert_eq!(run_handshake(&one, &secret("  0123456789abcdef"), len), [Ok(()), Ok(())]);
        assert_eq!(run_handshake(&Secret::default(), &Secret::default(), len), [Ok(()), Ok(())]);
        for (listener, dialer) in [(&one, &other), (&one, &Secret::default())] {
            let wrong = [Err(HandshakeError::WrongSecret); 2];
            assert_eq!(run_handshake(listener, dialer, len), wrong);
            assert_eq!(run_handshake(dialer, listener, len), wrong);
        }
    }
}

#[test]
fn foreign_protocol_and_short_secret_are_rejected() {
    let mut side = Handshake::dialer(Secret::default(), [0; 32]);
    let refused = side.step(&mut b"HTTP/1.1 400".to_vec());
    assert_eq!(refused, Err((HandshakeError::NotAPeer, Vec::new())));
    assert_eq!(Secret::parse(" short ").expect_err("the secret is too short").len, 5);
}

const SAVED: &str = "\u{FEFF}# the cluster secret\r\n\r\n  #123456789abcdef \r\n";

#[test]
fn secret_files_match_however_they_were_saved() {
    let [plain, saved] = ["#123456789abcdef", SAVED].map(|it| Secret::parse(it).expect("valid"));
    assert_eq!(run_handshake(&plain, &saved, 100), [Ok(()), Ok(())]);
    assert_eq!(run_handshake(&saved, &plain, 100), [Ok(()), Ok(())]);
    assert_eq!(Secret::parse("# put the cluster secret here").err(), Some(TooShort { len: 0 }));
}

fn terms(secrets: [&str; 2], offered: Protection, required: Protection) -> Terms {
    let secrets = secrets.map(|it| Secret::parse(&it.repeat(16)).expect("valid"));
    Terms { secrets, offered, required, accepts_unsecured: false }
}

/// Runs a handshake in which `alter` may change each message, given its number. Returns the
/// protection at which the listener and the dialer arrive.
fn negotiate(
    listener: &Terms,
    dialer: &Terms,
    alter: impl Fn(usize, &mut [u8]),
) -> [Option<Protection>; 2] {
    let (listener, mut message) = Handshake::listener(listener.clone(), [1; 32]);
    let mut sides = [listener, Handshake::dialer(dialer.clone(), [2; 32])];
    for (number, side) in [1, 0, 1].into_iter().enumerate() {
        alter(number, &mut message);
        message = match sides[side].step(&mut message) {
            Ok(Step::Send(bytes) | Step::Done(bytes)) | Err((_, bytes)) => bytes,
            Ok(Step::Wait) => break,
        };
    }
    if let [Some(one), Some(other)] = sides.each_ref().map(Handshake::agreement) {
        assert_eq!(one, other);
    }
    sides.map(|side| side.agreement.map(|it| it.protection))
}

#[test]
fn connection_gets_the_weaker_offer_if_both_sides_accept_it() {
    let levels = [Protection::Plain, Protection::Secret, Protection::Certificate];
    let all = levels.map(|offered| levels.map(|required| terms(["a"; 2], offered, required)));
    for listener in all.as_flattened() {
        for dialer in all.as_flattened() {
            let first =
                Some(listener.offered.min(dialer.offered)).filter(|it| *it >= listener.required);
            let second = first.filter(|it| *it >= dialer.required);
            assert_eq!(negotiate(listener, dialer, |_, _| ()), [first, second]);
        }
    }
}

#[test]
fn any_common_secret_suffices() {
    let all = [["a", "a"], ["a", "b"], ["b", "a"], ["b", "b"], ["c", "b"]];
    for (one, other) in all.into_iter().flat_map(|one| all.map(|other| (one, other))) {
        let expected = one.iter().any(|it| other.contains(it)).then_some(Protection::Secret);
        let [one, other] = [one, other].map(|it| terms(it, Protection::Secret, Protection::Secret));
        assert_eq!(negotiate(&one, &other, |_, _| ()), [expected; 2]);
    }
}

#[test]
fn removing_an_offer_in_transit_fails_the_handshake() {
    let lenient = terms(["a"; 2], Protection::Secret, Protection::Plain);
    for altered in [&[0][..], &[1], &[0, 1]] {
        let remove = |number, message: &mut [u8]| {
            if altered.contains(&number) {
                message[OFFER_AT + if number == 0 { GREETING.len() } else { 0 }] ^= 1;
            }
        };
        assert_eq!(negotiate(&lenient, &lenient, remove), [None; 2]);
    }
}

#[test]
fn optional_secret_admits_peers_with_that_secret_or_none() {
    let strict = |secret| terms([secret; 2], Protection::Secret, Protection::Secret);
    let optional = Terms { accepts_unsecured: true, ..strict("a") };
    for (other, expected) in [
        (Secret::default().into(), Some(Protection::Plain)),
        (optional.clone(), Some(Protection::Secret)),
        (strict("a"), Some(Protection::Secret)),
        (strict("b"), None),
    ] {
        assert_eq!(negotiate(&optional, &other, |_, _| ()), [expected; 2]);
        assert_eq!(negotiate(&other, &optional, |_, _| ()), [expected; 2]);
    }
}

#[test]
fn repetitive_secret_is_weak() {
    let is_weak = |text| Secret::parse(text).expect("the secret is long enough").is_weak();
    assert!(is_weak("secretsecretsecret") && !is_weak("7b1e55c09a3fd284"));
}
