//! Random numbers from the operating system, for seeds, nonces and identifiers.

#![expect(clippy::missing_errors_doc, reason = "every error is the system's")]

use std::io;

/// Returns a cryptographically secure random `u64`.
pub fn random_u64() -> io::Result<u64> {
    random_bytes().map(u64::from_le_bytes)
}

/// Returns a cryptographically secure random `u128`.
pub fn random_u128() -> io::Result<u128> {
    random_bytes().map(u128::from_le_bytes)
}

/// Returns `LEN` random bytes from `getrandom`.
#[cfg(target_os = "linux")]
pub fn random_bytes<const LEN: usize>() -> io::Result<[u8; LEN]> {
    let mut bytes = [0; LEN];
    let len = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    if len != LEN {
        return Err(io::Error::other("getrandom returned too few bytes"));
    }
    Ok(bytes)
}

/// Returns `LEN` random bytes from `/dev/urandom`.
#[cfg(not(target_os = "linux"))]
pub(crate) fn random_bytes<const LEN: usize>() -> io::Result<[u8; LEN]> {
    let mut bytes = [0; LEN];
    io::Read::read_exact(&mut std::fs::File::open("/dev/urandom")?, &mut bytes)?;
    Ok(bytes)
}
