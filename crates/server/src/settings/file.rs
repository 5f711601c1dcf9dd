//! The TOML configuration file. Each key is the name of a command-line flag.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ringhold_types::limits::REPLICAS_MAX;
use ringhold_types::quantity::Size;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use toml::{Spanned, Value};

use super::{ByteCount, ListenAddress, Safeguard, machine_memory};
use ringhold_host::text::read_text;

macro_rules! config_file {
    ($(
        $(#[doc = $help:literal])+
        $name:ident: $type:ty, $syntax:tt, $value_name:literal => $target:tt;
    )*) => {
        /// The contents of a configuration file. Every key is optional, and is the name of its
        /// field with hyphens. Durations are in seconds.
        #[non_exhaustive]
        #[derive(Clone, Debug, Default, Deserialize)]
        #[serde(deny_unknown_fields, rename_all = "kebab-case")]
        pub struct ConfigFile {
            $(
                $(#[doc = $help])+
                #[serde(default, deserialize_with = $syntax)]
                pub $name: Option<$type>,
            )*
            /// The least severe level to log
            #[serde(default, deserialize_with = "log_level")]
            pub log_level: Option<String>,
            /// The log format: `text` or `json`
            #[serde(default, deserialize_with = "log_format")]
            pub log_format: Option<String>,
        }
    };
}

crate::setting_rows!(config_file);

/// An error from reading a configuration file. The message names the file and, for invalid
/// contents, the line, the key and the valid values.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file could not be read.
    #[error("cannot read the configuration file {}: {source}", .path.display())]
    Unreadable {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        r#source: std::io::Error,
    },
    /// The file's contents are invalid.
    #[error("invalid configuration file {}: {}", .path.display(), .reason.trim_end())]
    Invalid {
        /// The file's path.
        path: PathBuf,
        /// The parser's message, with the line, the key and the valid values.
        reason: String,
    },
}

impl ConfigFile {
    /// Reads and parses the file at `path`.
    ///
    /// # Errors
    ///
    /// - [`FileError::Unreadable`] if the file cannot be read.
    /// - [`FileError::Invalid`] if it is not valid TOML, or has an unknown key or an
    ///   invalid value.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let text = read_text(path)
            .map_err(|source| FileError::Unreadable { path: path.to_owned(), source })?;
        toml::from_str(&text).map_err(|error| FileError::Invalid {
            path: path.to_owned(),
            reason: error.to_string(),
        })
    }

    /// Returns the 1-based number of the line that sets `key` in the file at `path`.
    #[must_use]
    pub fn line_of(path: &Path, key: &str) -> Option<usize> {
        let text = read_text(path).ok()?;
        let values: BTreeMap<String, Spanned<Value>> = toml::from_str(&text).ok()?;
        Some(1 + text.get(..values.get(key)?.span().start)?.matches('\n').count())
    }
}

/// Deserializes a value and converts it with `of`. `valid` describes the expected values for the
/// error message.
///
/// Converting during deserialization lets the parser report the line of an invalid value.
fn read<'de, D, T>(
    from: D,
    valid: &str,
    of: impl FnOnce(&Value) -> Option<T>,
) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
{
    let value = Value::deserialize(from)?;
    let invalid = || D::Error::custom(format!("invalid value {value}: expected {valid}"));
    of(&value).map(Some).ok_or_else(invalid)
}

/// Deserializes a string.
fn text<'de, D: Deserializer<'de>, T: From<String>>(from: D) -> Result<Option<T>, D::Error> {
    read(from, "a quoted string", |value| Some(value.as_str()?.to_owned().into()))
}

fn path<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PathBuf>, D::Error> {
    text(from)
}

/// Deserializes one of `words`.
fn word<'de, D: Deserializer<'de>>(from: D, words: &[&str]) -> Result<Option<String>, D::Error> {
    read(from, &format!("one of {words:?}"), |value| {
        value.as_str().filter(|text| words.contains(text)).map(str::to_owned)
    })
}

fn log_level<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    word(from, &["error", "warn", "info", "debug", "trace"])
}

fn log_format<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    word(from, &["text", "json"])
}

/// Deserializes a list of strings, or one string with comma-separated items.
fn texts<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    let text = |value: &Value| value.as_str().map(|text| text.trim().to_owned());
    read(from, "a quoted string or a list of strings", |value| match value.as_array() {
        Some(all) => all.iter().map(text).collect(),
        // The path of a socket may contain commas.
        None => text(value).map(|list| match list.starts_with("unix:") {
            true => vec![list],
            false => list.split(',').map(|item| item.trim().to_owned()).collect(),
        }),
    })
}

fn safeguards<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<Safeguard>>, D::Error> {
    let names = texts(from)?.into_iter().flatten().filter(|name| !name.is_empty());
    let parse = |name: String| name.parse().map_err(|error: super::SettingsError| error.reason);
    names.map(parse).collect::<Result<_, _>>().map(Some).map_err(serde::de::Error::custom)
}

/// Deserializes a boolean.
fn switch<'de, D: Deserializer<'de>>(from: D) -> Result<Option<bool>, D::Error> {
    read(from, "true or false", Value::as_bool)
}

/// Deserializes a float or an integer.
fn number<'de, D: Deserializer<'de>>(from: D) -> Result<Option<f64>, D::Error> {
    let from_integer = |value: &Value| i32::try_from(value.as_integer()?).ok().map(f64::from);
    read(from, "a number, such as 1 or 0.5", |value| {
        value.as_float().or_else(|| from_integer(value))
    })
}

/// Deserializes an integer.
fn integer<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
    read(from, "an integer without quotes", Value::as_integer)
}

/// Deserializes a non-negative integer.
fn count<'de, D: Deserializer<'de>, T: TryFrom<i64>>(from: D) -> Result<Option<T>, D::Error> {
    let Some(number) = integer(from)? else { return Ok(None) };
    let negative = |_| D::Error::custom(format!("must be at least 0, got {number}"));
    T::try_from(number).map(Some).map_err(negative)
}

/// Deserializes a duration in whole seconds: a string with a unit, or a number of seconds.
fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    read(from, "a duration in whole seconds, such as \"30s\", \"1h30m\" or 30", |value| {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let duration = ringhold_types::quantity::parse_duration(&text).ok()?;
        (duration.subsec_nanos() == 0).then_some(duration.as_secs())
    })
}

/// Deserializes a replica count.
fn copies<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u8>, D::Error> {
    let Some(number) = integer(from)? else { return Ok(None) };
    let invalid =
        |_| D::Error::custom(format!("must be between 1 and {REPLICAS_MAX}, got {number}"));
    u8::try_from(number).map(Some).map_err(invalid)
}

/// Deserializes the text of a size: a string with a unit, or a number of bytes.
fn size_text<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    read(from, "a size such as \"512MiB\", or a number of bytes", |value| {
        let bytes = value.as_integer().map(|bytes| bytes.to_string());
        bytes.or_else(|| value.as_str().map(str::to_owned))
    })
}

/// Deserializes a size.
fn amount<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ByteCount>, D::Error> {
    size_text(from)?.map(|text| text.parse()).transpose().map_err(D::Error::custom)
}

/// Deserializes a size, or a percentage of the machine's memory.
fn memory<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ByteCount>, D::Error> {
    let parse = |text: String| match text.parse::<Size>() {
        Ok(size) => Ok(ByteCount(size.of(machine_memory()))),
        Err(_) => text.parse(),
    };
    size_text(from)?.map(parse).transpose().map_err(D::Error::custom)
}

/// Deserializes a listen address.
fn address<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ListenAddress>, D::Error> {
    let valid = "a quoted address, such as \"127.0.0.1:7381\"";
    let text = read(from, valid, |value| value.as_str().map(str::to_owned))?;
    text.map(|text| text.parse()).transpose().map_err(D::Error::custom)
}

/// Deserializes a listen address or a list of them.
fn addresses<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<ListenAddress>>, D::Error> {
    let texts = texts(from)?.unwrap_or_default();
    ListenAddress::parse_list(&texts).map(Some).map_err(D::Error::custom)
}
