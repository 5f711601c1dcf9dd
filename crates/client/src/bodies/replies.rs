//! Errors and the results of commands. For speed, the server writes these directly as text.

use schemars::JsonSchema;
use serde::Deserialize;

use super::{ByteString, TruncatedString, ValueField};

/// Problem details (RFC 9457).
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Problem {
    pub r#type: String,
    pub title: String,
    pub status: u16,
    pub detail: String,
    pub code: String,
    pub node: String,
    pub map: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<u16>,
    pub retryable: bool,
    #[schemars(extend("enum" = ["not_applied", "unknown"]))]
    pub outcome: String,
}

#[derive(Debug, JsonSchema)]
pub struct BatchResults {
    pub results: Vec<BatchResult>,
}

#[derive(Debug, JsonSchema)]
pub struct BatchResult {
    pub status: u16,
    #[serde(flatten)]
    pub value: ValueField,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_encoding: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

#[derive(Debug, JsonSchema)]
pub struct Published {
    pub receivers: u64,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct CommandResult<T = CommandReply> {
    pub result: T,
}

#[derive(Debug, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
pub enum CommandReply {
    String(ByteString),
    Truncated(TruncatedString),
    Integer(Option<i64>),
    Array(Vec<Self>),
    Error { error: String },
}

#[derive(Debug, JsonSchema)]
pub struct CollectionPage {
    #[schemars(extend("enum" = ["hash", "set", "zset", "list", "stream"]))]
    pub r#type: String,
    /// The elements in the whole collection.
    pub length: u64,
    pub elements: Vec<Element>,
    pub next: Option<String>,
}

#[derive(Debug, JsonSchema)]
#[schemars(inline, untagged)]
pub enum Element {
    Plain(ByteString),
    Hash(HashField),
    Scored(ScoredMember),
    Stream(StreamEntry),
}

#[derive(Debug, JsonSchema)]
pub struct HashField {
    pub field: ByteString,
    pub value: ByteString,
}

#[derive(Debug, JsonSchema)]
pub struct ScoredMember {
    pub member: ByteString,
    #[schemars(extend("type" = ["number", "string"], "pattern" = "^-?inf$"))]
    pub score: f64,
}

#[derive(Debug, JsonSchema)]
pub struct StreamEntry {
    pub id: String,
    pub fields: Vec<HashField>,
}
