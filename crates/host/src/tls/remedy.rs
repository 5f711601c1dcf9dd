//! Explains the certificates and keys that OpenSSL accepts and rustls does not, each with a command
//! that makes a usable file.

/// The encoded identifiers of the algorithms and curves that `ring` lacks.
const UNSUPPORTED: [(&[u8], &str); 5] = [
    (b"\x06\x05\x2b\x81\x04\x00\x23", "the curve P-521"),
    (b"\x06\x05\x2b\x81\x04\x00\x0a", "the curve secp256k1"),
    (b"\x06\x09\x2b\x24\x03\x03\x02\x08\x01\x01", "a Brainpool curve"),
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "RSA-PSS"),
    (b"\x06\x03\x2b\x65\x71", "Ed448"),
];
/// The encoded identifiers of P-256 and P-384.
const CURVES: [&[u8]; 2] =
    [b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07", b"\x06\x05\x2b\x81\x04\x00\x22"];
/// The encoded identifier that starts the explicit parameters of a curve.
const PRIME_FIELD: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01";

pub(super) const VERSION_1: &str = "the certificate has X.509 version 1, and version 3 is \
    required: sign it again with an extension, as in `echo subjectAltName=DNS:HOST | openssl x509 \
    -req -in REQUEST.csr -CA ca.crt -CAkey ca.key -days 365 -extfile /dev/stdin -out new.crt`";
pub(super) const OTHER_ALGORITHM: &str = "the other side's certificate or TLS settings use only \
    unsupported algorithms, such as P-521, RSA-PSS keys or SHA-1: issue a certificate for a key \
    from `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`";

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Explains why a private key in DER form cannot be used.
pub(super) fn for_key(der: &[u8]) -> String {
    let unsupported = UNSUPPORTED.iter().find(|(id, _)| contains(der, id));
    if unsupported.is_none() && CURVES.iter().any(|id| contains(der, id)) {
        return "the EC key lacks an uncompressed public part: add it with `openssl ec -conv_form \
                uncompressed -in KEY -out new.key`"
            .to_owned();
    }
    if unsupported.is_none() && contains(der, PRIME_FIELD) {
        return "the EC key has explicit curve parameters: convert it with `openssl ec -param_enc \
                named_curve -in KEY -out new.key`, and issue its certificate again"
            .to_owned();
    }
    let cause = unsupported.map_or("an unsupported algorithm or size", |(_, name)| name);
    format!(
        "the key uses {cause}, and only RSA of 2048 to 4096 bits, P-256, P-384 and Ed25519 work: \
         issue a certificate for a key from `openssl genpkey -algorithm EC -pkeyopt \
         ec_paramgen_curve:P-256 -out new.key`"
    )
}

/// Explains a file in which the expected PEM section is missing. `tool` is the `openssl` command
/// for such a section.
pub(super) fn for_file(bytes: &[u8], tool: &str) -> Option<String> {
    Some(match bytes {
        [0x30, 0x80..=0xff, ..] | [0x30, _, 0x02, ..] => format!(
            "it is binary: convert DER with `openssl {tool} -inform der -in FILE -out new.pem`, or \
             PKCS #12 with `openssl pkcs12 -nodes -in FILE -out new.pem`"
        ),
        _ if contains(bytes, b"ENCRYPTED") && tool == "pkey" => {
            "it is encrypted: decrypt it with `openssl pkey -in FILE -out new.key`".to_owned()
        }
        _ if contains(bytes, b"BEGIN TRUSTED CERTIFICATE") && tool == "x509" => {
            "it has OpenSSL's trust settings: drop them with `openssl x509 -in FILE -out new.pem`"
                .to_owned()
        }
        _ => return None,
    })
}
