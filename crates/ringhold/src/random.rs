//! Random numbers from the operating system, for seeds, nonces and identifiers.

use std::io;

/// A secret from the system.
pub(crate) fn random_u64() -> io::Result<u64> {
    random_bytes().map(u64::from_le_bytes)
}

/// 16 random bytes of the system.
pub(crate) fn random_u128() -> io::Result<u128> {
    random_bytes().map(u128::from_le_bytes)
}

/// Random bytes from the system.
pub(crate) fn random_bytes<const LEN: usize>() -> io::Result<[u8; LEN]> {
    let mut bytes = [0; LEN];
    let len = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    if len != LEN {
        return Err(io::Error::other("the system gave too few random bytes"));
    }
    Ok(bytes)
}
