//! Decodes the query of a request and checks it against the route table, so that no handler can
//! overlook a parameter.

use std::str::FromStr;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use ringhold_types::quantity::parse_duration;

use super::table::{Kind, Location, Parameter};

/// The decoded parameters of a request. Each is known to its route, occurs once and has a value of
/// its kind.
#[derive(Debug, Default)]
pub(crate) struct Query(Vec<(&'static str, Vec<u8>)>);

impl Query {
    /// Parses `text` as HTML forms and query builders encode it, with `+` for a space.
    ///
    /// # Errors
    ///
    /// A message that names the first parameter that `parameters` does not allow.
    pub(super) fn parse(text: &str, parameters: &[Parameter]) -> Result<Self, String> {
        let known = || parameters.iter().filter(|it| it.location == Location::Query);
        let mut query = Self::default();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let Some(&Parameter { name, kind, .. }) = known().find(|it| it.name == name) else {
                let names: Vec<_> = known().map(|it| it.name).collect();
                let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
                return Err(format!(
                    "unknown parameter `{name:.64}`: this request accepts {names}"
                ));
            };
            if query.bytes(name).is_some() {
                return Err(format!("`{name}` may appear only once"));
            }
            let value: Vec<u8> = percent_decode_str(&value.replace('+', " ")).collect();
            let text = String::from_utf8_lossy(&value);
            check(kind, &text).map_err(|why| format!("invalid `{name}={text:.64}`: {why}"))?;
            query.0.push((name, value));
        }
        Ok(query)
    }

    /// Returns the value of a parameter, or `None` if the request does not have it.
    pub(crate) fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, value)| &**value)
    }

    /// Returns the value of a parameter as text. A value that is not UTF-8 reads as empty.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.bytes(name).map(|value| std::str::from_utf8(value).unwrap_or_default())
    }

    /// Returns the value of a [`Kind::Boolean`] parameter.
    pub(crate) fn flag(&self, name: &str) -> Option<bool> {
        self.text(name).map(|text| text == "true")
    }

    /// Returns the value of a [`Kind::Duration`] parameter.
    pub(crate) fn duration(&self, name: &str) -> Option<Duration> {
        parse_duration(self.text(name)?).ok()
    }

    /// Parses the value of a parameter, if the request has it.
    ///
    /// # Errors
    ///
    /// The error of `T`, for example if a number is out of its range.
    pub(crate) fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>, T::Err> {
        self.text(name).map(str::parse).transpose()
    }
}

fn check(kind: Kind, value: &str) -> Result<(), String> {
    let one_of = |values: &[&str]| match values.contains(&value) {
        true => Ok(()),
        false => Err(format!("expected {}", values.join(" or "))),
    };
    match kind {
        Kind::Duration => parse_duration(value).map(drop).map_err(|error| error.to_string()),
        Kind::Integer => value.parse::<i128>().map(drop).map_err(|_| "expected an integer".into()),
        Kind::Boolean => one_of(&["true", "false"]),
        Kind::Enum(values) => one_of(values),
        Kind::Text => Ok(()),
    }
}
