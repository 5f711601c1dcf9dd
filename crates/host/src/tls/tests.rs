//! Tests the bound on the ciphertext that one read processes.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;

use rustls::crypto::cipher::OutboundPlainMessage;
use rustls::pki_types::PrivateKeyDer;
use rustls::{
    ClientConfig, ClientConnection, ConnectionTrafficSecrets, ContentType, ProtocolVersion,
    RootCertStore, ServerConfig, ServerConnection,
};

use super::channel::Channel;
use super::provider;

/// Bytes of data and padding in each record.
const RECORD_LEN: usize = 16_000;
/// Number of records, which together exceed the bound.
const RECORD_COUNT: usize = 400;

/// Returns both ends of a connection after their handshake.
fn connect() -> (ClientConnection, Channel) {
    let identity = rcgen::generate_simple_self_signed(["cache.test".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone()).unwrap();
    let server = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key)
        .unwrap();
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    client.enable_secret_extraction = true;
    let mut client =
        ClientConnection::new(Arc::new(client), "cache.test".try_into().unwrap()).unwrap();
    let mut server = Channel::new(ServerConnection::new(Arc::new(server)).unwrap().into(), None);
    while client.wants_write() {
        let (mut request, mut reply) = (Vec::new(), VecDeque::new());
        client.write_tls(&mut request).unwrap();
        server.decrypt(&mut reply, &request).unwrap();
        while !reply.is_empty() {
            client.read_tls(&mut reply).unwrap();
            client.process_new_packets().unwrap();
        }
    }
    (client, server)
}

/// Sends records with `data_len` bytes of data each. Returns the total of reads into a buffer of
/// `buffer_len` bytes.
fn read_padded(data_len: usize, buffer_len: usize) -> Result<usize, ErrorKind> {
    let (client, mut server) = connect();
    let suite = client.negotiated_cipher_suite().unwrap().tls13().unwrap();
    let (first, secrets) = client.dangerous_extract_secrets().unwrap().tx;
    let (ConnectionTrafficSecrets::Aes128Gcm { key, iv }
    | ConnectionTrafficSecrets::Aes256Gcm { key, iv }) = secrets
    else {
        panic!("rustls prefers AES")
    };
    let (mut encrypter, mut socket) = (suite.aead_alg.encrypter(key, iv), Vec::new());
    // Padding is zeros after the content type (RFC 8446, section 5.4). rustls cannot pad, so the
    // payload holds the real type, and the type that rustls appends is one more zero.
    let mut payload = vec![0; RECORD_LEN + 1];
    payload[data_len] = ContentType::ApplicationData.into();
    for sequence in (first..).take(RECORD_COUNT) {
        let (typ, version) = (ContentType::Unknown(0), ProtocolVersion::TLSv1_2);
        let message = OutboundPlainMessage { typ, version, payload: payload[..].into() };
        socket.extend(encrypter.encrypt(message, sequence).unwrap().encode());
    }
    let (mut socket, mut buffer, mut total) = (VecDeque::from(socket), vec![0; buffer_len], 0);
    loop {
        match server.fill(&mut socket, &[], &mut buffer).map_err(|error| error.kind())? {
            0 => return Ok(total),
            len => total += len,
        }
    }
}

#[test]
fn records_with_almost_no_data_cannot_prolong_a_read() {
    assert_eq!(read_padded(1, RECORD_COUNT), Err(ErrorKind::InvalidData));
}

#[test]
fn padding_is_counted_for_each_read() {
    assert_eq!(read_padded(1, RECORD_COUNT / 4), Ok(RECORD_COUNT));
}

#[test]
fn data_does_not_count_as_padding() {
    let len = RECORD_COUNT * RECORD_LEN;
    assert_eq!(read_padded(RECORD_LEN, len), Ok(len));
}
