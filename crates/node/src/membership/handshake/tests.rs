//! Tests of the peer handshake.

use super::*;

#[test]
fn hmac_is_that_of_rfc_4231() {
    // Test cases 1 and 2.
    let hex = |bytes: [u8; 32]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!(
        hex(hmac(&[0x0B; 20], &[b"Hi ", b"There"])),
        "b0344c61d8db38535ca8afceaf0bf12b881dc200c9833da726e9376c2e32cff7"
    );
    assert_eq!(
        hex(hmac(b"Jefe", &[b"what do ya want for nothing?"])),
        "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
    );
}

/// Runs a handshake, delivering the bytes in chunks of `len`, and returns the result on each side.
fn meet(listens: &Secret, dialled: &Secret, len: usize) -> [Result<(), Unproven>; 2] {
    let (one, greeting) = Handshake::listens(listens.clone(), [1; 32]);
    let two = Handshake::dialled(dialled.clone(), [2; 32]);
    let mut sides = [one, two];
    let (mut inputs, mut outcomes) = ([Vec::new(), Vec::new()], [None, None]);
    let mut on_way = vec![(1, greeting)];
    while let Some((to, bytes)) = on_way.pop() {
        for piece in bytes.chunks(len) {
            inputs[to].extend_from_slice(piece);
            if outcomes[to].is_some() {
                continue;
            }
            let (outcome, answer) = match sides[to].step(&mut inputs[to]) {
                Ok(Step::Wait) => continue,
                Ok(Step::Send(answer)) => (None, answer),
                Ok(Step::Done(answer)) => (Some(Ok(())), answer),
                Err((unproven, answer)) => (Some(Err(unproven)), answer),
            };
            outcomes[to] = outcome;
            on_way.push((1 - to, answer));
        }
    }
    outcomes.map(|outcome| outcome.expect("both sides finish the handshake"))
}

#[test]
fn two_nodes_meet_if_they_have_the_same_secret() {
    let secret = |text| Secret::parse(text).expect("the secret is long enough");
    let (one, other) = (secret("0123456789abcdef\n"), secret("0123456789abcdeg"));
    for len in [1, 7, 100] {
        assert_eq!(meet(&one, &secret("  0123456789abcdef"), len), [Ok(()), Ok(())]);
        assert_eq!(meet(&Secret::default(), &Secret::default(), len), [Ok(()), Ok(())]);
        for (listens, dialled) in [(&one, &other), (&one, &Secret::default())] {
            let wrong = [Err(Unproven::WrongSecret); 2];
            assert_eq!(meet(listens, dialled, len), wrong);
            assert_eq!(meet(dialled, listens, len), wrong);
        }
    }
}

#[test]
fn who_is_no_node_is_told_from_who_has_another_secret() {
    let mut side = Handshake::dialled(Secret::default(), [0; 32]);
    let refused = side.step(&mut b"HTTP/1.1 400".to_vec());
    assert_eq!(refused, Err((Unproven::NoNode, Vec::new())));
    assert_eq!(Secret::parse(" short ").expect_err("the secret is too short").len, 5);
}
