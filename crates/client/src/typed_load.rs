//! Read-through loading of typed values.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

#[cfg(doc)]
use super::ClientError;
use super::codec::value_error;
use super::{Client, Codec, Coded, GetOrLoad, Json, LoadError};

/// A loader whose values are stored with the codec `C`. See [`Coded::get_or_load`].
pub struct TypedLoader<C, F> {
    load: F,
    codec: PhantomData<fn(C)>,
}

impl<C, F> fmt::Debug for TypedLoader<C, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedLoader").finish_non_exhaustive()
    }
}

impl<'a, C: Codec> Coded<'a, C> {
    /// Like [`Client::get_or_load`], for a loader that returns `Result<Option<T>, E>`.
    ///
    /// # Errors
    ///
    /// Returns [`LoadError::Cache`] with [`ClientError::Value`] if the loaded value cannot be
    /// encoded, or the stored one cannot be decoded as a `T`. For other errors, see
    /// [`Client::get_or_load`].
    pub fn get_or_load<F>(
        &self,
        key: impl AsRef<[u8]>,
        load: F,
    ) -> GetOrLoad<'a, TypedLoader<C, F>> {
        self.client.get_or_load(key, TypedLoader { load, codec: PhantomData })
    }
}

impl Client {
    /// Like [`Client::get_or_load`], for a value that is stored as JSON. Use [`Client::coded`] for
    /// other formats.
    ///
    /// # Errors
    ///
    /// See [`Coded::get_or_load`].
    pub fn get_or_load_as<F>(
        &self,
        key: impl AsRef<[u8]>,
        load: F,
    ) -> GetOrLoad<'_, TypedLoader<Json, F>> {
        self.coded::<Json>().get_or_load(key, load)
    }
}

impl<'a, C, F, L, T, E> IntoFuture for GetOrLoad<'a, TypedLoader<C, F>>
where
    C: Codec + 'static,
    F: FnOnce() -> L + Send + 'static,
    L: Future<Output = Result<Option<T>, E>> + Send + 'static,
    T: Serialize + DeserializeOwned,
    E: Send + Sync + 'static,
{
    type Output = Result<Option<T>, LoadError<E>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        let invalid = |error: C::Error| LoadError::Cache(value_error(&error));
        let encoded = self.map_loader(|TypedLoader { load, .. }| {
            move || async move {
                let loaded = load().await.map_err(|error| LoadError::Load(Arc::new(error)))?;
                loaded.map(|value| C::encode(&value).map_err(invalid)).transpose()
            }
        });
        let encoded = encoded.into_future();
        Box::pin(async move {
            match encoded.await {
                Ok(found) => found.map(|bytes| C::decode(&bytes).map_err(invalid)).transpose(),
                Err(LoadError::Load(error)) => Err(LoadError::clone(&error)),
                Err(LoadError::Cache(error)) => Err(LoadError::Cache(error)),
            }
        })
    }
}
