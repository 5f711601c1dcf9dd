//! RESP, versions 2 and 3 (the redis.io protocol specification).

pub mod command;
pub mod count;
pub mod decode;
pub mod encode;
pub mod inline;
pub mod prefix_cache;
pub mod reply;
pub mod syntax;
pub mod table;

#[cfg(test)]
mod tests;

/// The protocol version negotiated on a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2, which every connection starts with.
    #[default]
    Two,
    /// RESP3, after `HELLO 3`.
    Three,
}
