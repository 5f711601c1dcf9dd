//! Passes on a body from another release without adding or dropping fields.

use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

/// A body that is read as a `T`, and serialized as the JSON that it came from.
#[derive(Debug, JsonSchema)]
#[schemars(inline, transparent, description = "")]
pub struct Verbatim<T> {
    pub body: T,
    #[schemars(skip)]
    pub json: Value,
}

impl<T> std::ops::Deref for Verbatim<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

impl<T: Serialize> From<T> for Verbatim<T> {
    fn from(body: T) -> Self {
        Self { json: json!(body), body }
    }
}

impl<T> Serialize for Verbatim<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(to)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(from)?;
        Ok(Self { body: T::deserialize(&json).map_err(Error::custom)?, json })
    }
}
