//! Typed values, serialized with serde as JSON or by a custom [`Codec`].

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Client, ClientError, Set};

/// A serialization format for typed values.
///
/// ```
/// use ringhold::client::{Codec, Json};
/// use serde::{Serialize, de::DeserializeOwned};
///
/// /// JSON with a version prefix, so that values from another release are not misread.
/// enum JsonV2 {}
///
/// impl Codec for JsonV2 {
///     type Error = String;
///
///     fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, String> {
///         let json = Json::encode(value).map_err(|error| error.to_string())?;
///         Ok([b"2:", &*json].concat())
///     }
///
///     fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
///         let json = bytes.strip_prefix(b"2:").ok_or("unsupported format version")?;
///         Json::decode(json).map_err(|error| error.to_string())
///     }
/// }
///
/// # async fn example(client: &ringhold::Client) -> Result<(), ringhold::ClientError> {
/// client.coded::<JsonV2>().set("user:1", &("Ada", 36)).await?;
/// let user: Option<(String, u8)> = client.coded::<JsonV2>().get("user:1").await?;
/// # drop(user);
/// # Ok(())
/// # }
/// ```
pub trait Codec {
    /// The error type for encoding and decoding.
    type Error: fmt::Display;

    /// Serializes a value.
    ///
    /// # Errors
    ///
    /// Fails if the format cannot represent the value.
    fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Self::Error>;

    /// Deserializes a value.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is not a valid encoding of a `T`.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Self::Error>;
}

/// The JSON codec (RFC 8259), used by [`Client::get_as`] and [`Client::set_as`].
#[derive(Debug)]
pub enum Json {}

impl Codec for Json {
    type Error = serde_json::Error;

    fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Self::Error> {
        serde_json::to_vec(value)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Self::Error> {
        serde_json::from_slice(bytes)
    }
}

/// A view of a client that reads and writes typed values with a [`Codec`]. See [`Client::coded`].
pub struct Coded<'a, C> {
    pub(super) client: &'a Client,
    codec: PhantomData<fn(C)>,
}

impl<C> fmt::Debug for Coded<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Coded").field(self.client).finish()
    }
}

impl<'a, C: Codec> Coded<'a, C> {
    /// Reads and decodes the value of `key`. Returns `None` if the key is missing.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Value`] if the value cannot be decoded as a `T`. For other errors,
    /// see [`Client::get`].
    pub async fn get<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, ClientError> {
        let Some(value) = self.client.get(key).await? else { return Ok(None) };
        C::decode(&value).map(Some).map_err(|error| value_error(&error))
    }

    /// Encodes a value and stores it when awaited. See [`Client::set`].
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Value`] if the value cannot be encoded. For other errors, see
    /// [`Client::set`].
    pub fn set(
        &self,
        key: &'a (impl AsRef<[u8]> + ?Sized),
        value: &(impl Serialize + ?Sized),
    ) -> Set<'a> {
        let value = C::encode(value).map(Cow::Owned).map_err(|error| value_error(&error));
        self.client.store(key.as_ref(), value)
    }
}

pub(super) fn value_error(error: &impl fmt::Display) -> ClientError {
    ClientError::Value { why: error.to_string() }
}

impl Client {
    /// Returns a view of this client that reads and writes typed values with the codec `C`.
    #[must_use]
    pub const fn coded<C: Codec>(&self) -> Coded<'_, C> {
        Coded { client: self, codec: PhantomData }
    }

    /// Reads a JSON value, such as one stored by [`Client::set_as`]. Use [`Client::coded`] for
    /// other formats.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Value`] if the value cannot be decoded as a `T`. For other errors,
    /// see [`Client::get`].
    pub async fn get_as<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, ClientError> {
        self.coded::<Json>().get(key).await
    }

    /// Encodes a value as JSON and stores it when awaited. See [`Client::set`].
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Value`] if JSON cannot represent the value. For other errors, see
    /// [`Client::set`].
    pub fn set_as<'a>(
        &'a self,
        key: &'a (impl AsRef<[u8]> + ?Sized),
        value: &(impl Serialize + ?Sized),
    ) -> Set<'a> {
        self.coded::<Json>().set(key, value)
    }
}
