//! Tests of the TLS setup and of the tunnels that it produces.

use std::io::{IoSlice, Read as _};
use std::os::unix::net::UnixStream;

use ringhold_membership::handshake::Secret;
use rustls::NamedGroup;
use rustls::crypto::SupportedKxGroup;

use super::*;
use crate::peer::writer::PeerWriter;
use crate::settings::Settings;

fn secret(letter: &str) -> Secret {
    Secret::parse(&letter.repeat(16)).expect("the secret is long enough")
}

/// Returns a dialer and a listener that have agreed on the secret `a` and not started TLS yet.
fn agreed() -> [Negotiation; 2] {
    let mut config = Settings::defaults(128 << 20, 1, "test");
    config.secret = Some(Ok(secret("a")));
    let security = PeerSecurity::start(&config).expect("no file is needed");
    let (listener, mut bytes) = Negotiation::listener(&security).expect("random bytes");
    let mut sides = [Negotiation::dialer(&security).expect("random bytes"), listener];
    for side in [0, 1, 0] {
        sides[side].agree(&mut std::mem::take(&mut bytes), &mut bytes).expect("equal secrets");
    }
    sides
}

fn connect(mut sides: [Negotiation; 2]) -> Result<[Box<Tunnel>; 2], Rejection> {
    let (mut bytes, mut tunnels) = (Vec::new(), [None, None]);
    for side in [0, 1, 0, 1] {
        let established = sides[side].advance(&mut std::mem::take(&mut bytes), &mut bytes)?;
        tunnels[side] = established.and_then(|it| it.tunnel);
    }
    Ok(tunnels.map(|it| it.expect("TLS takes three flights")))
}

fn tunnels() -> [Box<Tunnel>; 2] {
    connect(agreed()).expect("both sides have the secret")
}

fn encrypt(tunnel: &mut Tunnel, plain: &[u8]) -> Vec<u8> {
    let mut records = Vec::new();
    assert_eq!(tunnel.write(&mut records, &[IoSlice::new(plain)]).ok(), Some(plain.len()));
    records
}

#[test]
fn relaying_the_handshake_does_not_replace_the_secret_in_tls() {
    let [own, other] = ["a", "b"].map(|it| Configs::of_secret(&secret(it)));
    // Each impostor accepts the real key, but presents another.
    let (mut client, mut server) = ((*own.client).clone(), (*own.server).clone());
    client.client_auth_cert_resolver = Arc::clone(&other.client.client_auth_cert_resolver);
    server.cert_resolver = Arc::clone(&other.server.cert_resolver);
    let client = ClientConnection::new(Arc::new(client), Ipv4Addr::UNSPECIFIED.into());
    let server = ServerConnection::new(Arc::new(server));
    for (side, tls) in [(0, client.map(Into::into)), (1, server.map(Into::into))] {
        let mut sides = agreed();
        sides[side].tunnel = Some(Box::new(Tunnel::new(tls.expect("valid"), Some(secret("a")))));
        let error = connect(sides).expect_err("the key differs").to_string();
        assert!(error.contains("not derived from the cluster secret"), "{error}");
    }
}

#[test]
fn endless_handshake_message_is_cut_off() {
    let [_, mut listener] = agreed();
    let record = [&b"\x16\x03\x03\x30\x00\x01\x00\xf0\x00"[..], &[0; 0x3000 - 4]].concat();
    let errors = [(); 3].map(|()| listener.advance(&mut record.clone(), &mut Vec::new()).err());
    assert_eq!(errors, [None, None, Some(Rejection::TooLong)]);
}

#[test]
fn altered_or_repeated_record_ends_the_stream_after_the_authentic_data() {
    for is_repeated in [false, true] {
        let ([mut sender, mut receiver], mut plain) = (tunnels(), Vec::new());
        let [first, mut second] = [b"one", b"two"].map(|it| encrypt(&mut sender, it));
        second[8] ^= 1;
        let records = [&first[..], if is_repeated { &first } else { &second }].concat();
        assert_eq!(receiver.decrypt(&records, &mut plain), Err(rustls::Error::DecryptError));
        assert_eq!(plain, b"one");
    }
}

#[test]
fn open_connection_follows_rotations_only_with_proof() {
    let ([mut sender, mut receiver], mut plain) = (tunnels(), Vec::new());
    for (old, new) in [("a", "b"), ("b", "c")] {
        assert!(!receiver.shares_secret(&[new, new].map(secret)));
        sender.announce(&[old, new].map(secret));
        for byte in encrypt(&mut sender, new.as_bytes()) {
            receiver.decrypt(&[byte], &mut plain).expect("the records are authentic");
        }
        assert!(receiver.shares_secret(&[new, new].map(secret)));
        assert!(!sender.shares_secret(&[new, new].map(secret)), "the receiver has proven nothing");
    }
    assert_eq!(plain, b"bc");
}

#[test]
fn bytes_count_as_unsent_until_the_kernel_has_their_records() {
    let (near, mut far) = UnixStream::pair().expect("a socket pair can be created");
    for socket in [&near, &far] {
        socket.set_nonblocking(true).expect("the socket can be made nonblocking");
    }
    let ([sender, mut receiver], mut writer) = (tunnels(), PeerWriter::new(near.into()));
    writer.tunnel = Some(sender);
    let (mut expected, mut plain, mut scratch) = (Vec::new(), Vec::new(), [0; 7001]);
    let mut frames = (0..25).zip([0_u32, 9, 2 << 20, 16_384, 65_530].into_iter().cycle());
    for next in ["b", "c"].into_iter().cycle() {
        if let Some((number, len)) = frames.next() {
            let frame = vec![number; len as usize];
            expected.extend([&len.to_le_bytes(), &frame[..]].concat());
            writer.send(frame).expect("the queue is not full");
        } else if writer.unsent_len() == 0 {
            break;
        }
        writer.tunnel.as_mut().expect("set above").announce(&["a", next].map(secret));
        writer.flush().expect("the connection is open");
        while let Ok(len) = far.read(&mut scratch) {
            receiver.decrypt(&scratch[..len], &mut plain).expect("the records are authentic");
        }
        let sent_len = expected.len() - writer.unsent_len();
        assert!((sent_len..sent_len + (64 << 10)).contains(&plain.len()));
    }
    assert!(plain == expected);
}

#[test]
fn peers_agree_on_x25519() {
    let Configs { client, server, .. } = Configs::of_secret(&secret("a"));
    let mut client = ClientConnection::new(client, Ipv4Addr::UNSPECIFIED.into()).expect("valid");
    let (mut server, mut hello) = (ServerConnection::new(server).expect("valid"), Vec::new());
    client.write_tls(&mut hello).expect("a vector takes every byte");
    server.read_tls(&mut hello.as_slice()).expect("the hello fits the buffer");
    server.process_new_packets().expect("the hello is valid");
    let group = server.negotiated_key_exchange_group().map(SupportedKxGroup::name);
    assert_eq!(group, Some(NamedGroup::X25519));
}
