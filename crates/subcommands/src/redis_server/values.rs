//! Parses the values of the settings of Redis.

use std::ffi::{OsStr, OsString};

use anyhow::{Context as _, anyhow};

use super::directives::Directive;
use super::table::Value;
use crate::format::escaped;
use crate::log::REDIS_LEVELS;
use ringhold_request::number::parse_memory;
use ringhold_types::limits::DATABASES;

impl Directive {
    /// Returns the values, also those that share a quoted argument.
    pub(super) fn words(&self) -> Vec<String> {
        let text = self.values.join(OsStr::new(" "));
        text.to_string_lossy().split_whitespace().map(str::to_owned).collect()
    }

    pub(super) fn value(&self) -> anyhow::Result<&OsStr> {
        let [value] = &self.values[..] else { return Err(self.error("it takes one value")) };
        Ok(value)
    }

    pub(super) fn text(&self) -> anyhow::Result<String> {
        self.value().map(|value| value.to_string_lossy().to_ascii_lowercase())
    }

    pub(super) fn number<T: std::str::FromStr>(&self) -> anyhow::Result<T> {
        self.text()?.parse().map_err(|_| self.error("it takes a number within its range"))
    }

    pub(super) fn has_word(&self, word: &str) -> bool {
        self.words().iter().any(|it| it.eq_ignore_ascii_case(word))
    }

    /// Names the setting and its place, but no value, which may be a password.
    pub(super) fn label(&self) -> String {
        let place = self.place.as_ref().map(|place| format!(" ({place})")).unwrap_or_default();
        let name = escaped(&String::from_iter(self.name.chars().take(64)));
        format!("the Redis setting `{name}`{place}")
    }

    pub(super) fn error(&self, why: &str) -> anyhow::Error {
        anyhow!("cannot use {}: {why}", self.label())
    }

    pub(super) fn warning(&self, why: &str) -> String {
        format!("ignoring {}: {why}", self.label())
    }
}

/// Returns the accepted number that is nearest to a `refused` one. Each range contains 1.
pub(super) fn clamped(mut refused: i128, is_accepted: impl Fn(i128) -> bool) -> Option<i128> {
    let mut accepted = Some(1).filter(|it| is_accepted(*it))?;
    while refused.abs_diff(accepted) > 1 {
        match refused.midpoint(accepted) {
            middle if is_accepted(middle) => accepted = middle,
            middle => refused = middle,
        }
    }
    Some(accepted)
}

/// Returns the value of the flag, or `None` if the flag keeps its default.
pub(super) fn converted(directive: &Directive, value: Value) -> anyhow::Result<Option<OsString>> {
    let text = match value {
        Value::Same | Value::Path => {
            return Ok(Some(directive.value()?.to_owned()).filter(|it| !it.is_empty()));
        }
        Value::Size => {
            let len = parse_memory(&directive.text()?)
                .with_context(|| directive.error("it takes a size, such as 256mb"))?;
            (len > 0).then(|| len.to_string())
        }
        Value::Replicas => Some(directive.number::<u8>()?)
            .filter(|it| *it > 0)
            .map(|it| it.saturating_add(1).to_string()),
        Value::Databases => match directive.number()? {
            count @ 1..=DATABASES => Some(count.to_string()),
            _ => {
                let why = "a node has at most 16: set 16 if no client selects a database above 15, \
                           and otherwise bind users to namespaces";
                return Err(directive.error(why));
            }
        },
        Value::No => match &*directive.text()? {
            "no" => Some("true".to_owned()),
            "yes" => None,
            _ => return Err(directive.error("it takes yes or no")),
        },
        Value::LogLevel => {
            let name = directive.text()?;
            let level = REDIS_LEVELS.iter().find(|it| it.0 == name).map(|it| it.1.to_string());
            Some(level.ok_or_else(|| {
                directive.error("it takes debug, verbose, notice, warning or nothing")
            })?)
        }
        Value::LogFormat => match &*directive.text()? {
            "legacy" => None,
            "json" => Some("json".to_owned()),
            _ => return Err(directive.error("it takes legacy or json")),
        },
        Value::Mode => match u32::from_str_radix(&directive.text()?, 8) {
            Ok(0) => None,
            Ok(mode @ ..=0o777) => Some(mode.to_string()),
            _ => return Err(directive.error("it takes octal permissions, such as 770")),
        },
    };
    Ok(text.map(OsString::from))
}
