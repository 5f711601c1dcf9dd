//! The argument syntax of each command, for help output and shell completion.
//!
//! Each command has one line in the notation of the Redis manual:
//!
//! - An uppercase word is a literal token and may be followed by its value.
//! - `[ ]` encloses an optional group, `< >` a required one, and `|` separates alternatives.
//! - `[key ...]` means that the preceding arguments may repeat, and `[...]` that the one preceding
//!   argument may.
//!
//! `HELP` shows the line, and `COMMAND DOCS` shows the result of [`parse`]. Command execution does
//! not use this module.

use alloc::borrow::ToOwned as _;
use alloc::string::String;
use alloc::vec::Vec;

/// Marks a group that repeats the preceding arguments.
const ELLIPSIS: &str = "...";

/// The type of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A key name.
    Key,
    /// An arbitrary byte string.
    String,
    /// An integer.
    Integer,
    /// A floating-point number.
    Double,
    /// A glob pattern.
    Pattern,
    /// A Unix timestamp.
    UnixTime,
    /// A literal token without a value.
    PureToken,
    /// A choice between several arguments.
    OneOf,
    /// A sequence of arguments that belong together.
    Block,
}

impl Kind {
    /// Infers the type of an argument from its name.
    fn of(name: &str) -> Self {
        match name {
            "key" | "key1" | "key2" | "newkey" | "source" | "destination" => Self::Key,
            "seconds" | "milliseconds" | "increment" | "decrement" | "start" | "end" | "offset"
            | "destination-db" | "cursor" | "count" | "numreplicas" | "timeout" | "index"
            | "protover" | "client-id" | "maxage" | "slot" | "version" | "first" | "numkeys"
            | "db" | "min-match-len" | "numfields" | "rank" | "len" => Self::Integer,
            "number" | "score" | "weight" => Self::Double,
            "pattern" => Self::Pattern,
            "unix-time-seconds" | "unix-time-milliseconds" => Self::UnixTime,
            _ => Self::String,
        }
    }

    /// Returns the type name that Redis uses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::String => "string",
            Self::Integer => "integer",
            Self::Double => "double",
            Self::Pattern => "pattern",
            Self::UnixTime => "unix-time",
            Self::PureToken => "pure-token",
            Self::OneOf => "oneof",
            Self::Block => "block",
        }
    }
}

/// An argument of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument {
    /// The argument's name. For a group, the names of its parts joined by `_`.
    pub name: String,
    /// The argument's type.
    pub kind: Kind,
    /// The literal token that precedes the value, or that is the whole argument.
    pub token: Option<&'static str>,
    /// Whether the argument may be omitted.
    pub is_optional: bool,
    /// Whether the argument may be repeated.
    pub is_multiple: bool,
    /// The parts of a group.
    pub parts: Vec<Self>,
}

impl Argument {
    fn one(name: String, kind: Kind) -> Self {
        let (is_optional, is_multiple) = (false, false);
        Self { name, kind, token: None, is_optional, is_multiple, parts: Vec::new() }
    }

    /// Combines `parts` into a group. A single part is returned unchanged.
    fn group(kind: Kind, mut parts: Vec<Self>) -> Self {
        if parts.len() == 1
            && let Some(part) = parts.pop()
        {
            return part;
        }
        let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
        let name = names.join("_");
        Self { parts, ..Self::one(name, kind) }
    }

    /// If this is a repetition marker, returns how many preceding arguments it repeats.
    fn repeated(&self) -> Option<usize> {
        match self.parts.as_slice() {
            [] if self.name == ELLIPSIS && self.is_optional => Some(1),
            [before @ .., last] if last.name == ELLIPSIS => Some(before.len()),
            _ => None,
        }
    }
}

/// Parses a line in this module's notation into its arguments.
#[must_use]
pub fn parse(syntax: &'static str) -> Vec<Argument> {
    Parser { rest: syntax }.sequence()
}

/// Recursive descent parser for a syntax line.
struct Parser {
    rest: &'static str,
}

impl Parser {
    /// Parses arguments up to the end of the line, group or alternative.
    fn sequence(&mut self) -> Vec<Argument> {
        let mut read: Vec<Argument> = Vec::new();
        while let Some(argument) = self.argument() {
            if let Some(count) = argument.repeated() {
                let before = read.split_off(read.len().saturating_sub(count));
                read.push(Argument { is_multiple: true, ..Argument::group(Kind::Block, before) });
            } else {
                read.push(argument);
            }
        }
        read
    }

    fn argument(&mut self) -> Option<Argument> {
        if self.eat('[') {
            return Some(Argument { is_optional: true, ..self.choice(']') });
        }
        if self.eat('<') {
            return Some(self.choice('>'));
        }
        let word = self.word();
        if !word.starts_with(|first: char| first.is_ascii_uppercase()) {
            return (!word.is_empty()).then(|| Argument::one(word.to_owned(), Kind::of(word)));
        }
        let has_value =
            self.rest.starts_with(|next: char| next == '<' || next.is_ascii_lowercase());
        let value = if has_value { self.argument() } else { None };
        let value =
            value.unwrap_or_else(|| Argument::one(word.to_ascii_lowercase(), Kind::PureToken));
        Some(Argument { token: Some(word), ..value })
    }

    /// Parses the alternatives of a group and its closing bracket.
    fn choice(&mut self, end: char) -> Argument {
        let mut choices = Vec::new();
        loop {
            choices.push(Argument::group(Kind::Block, self.sequence()));
            if !self.eat('|') {
                break;
            }
        }
        self.eat(end);
        Argument::group(Kind::OneOf, choices)
    }

    /// Consumes `sign` if it is next, and returns whether it was.
    fn eat(&mut self, sign: char) -> bool {
        let rest = self.rest.strip_prefix(sign);
        self.rest = rest.map_or(self.rest, str::trim_start);
        rest.is_some()
    }

    /// Consumes a word. Returns an empty string if no word is next.
    fn word(&mut self) -> &'static str {
        let end = self.rest.find([' ', '[', ']', '<', '>', '|']).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest.trim_start();
        word
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::super::table;
    use super::*;

    /// Renders an argument as its name and type or the parts of its group, with `?` if optional and
    /// `+` if repeatable.
    fn render(argument: &Argument) -> String {
        let parts: Vec<String> = argument.parts.iter().map(render).collect();
        let token = argument.token.map(|token| format!("{token}=")).unwrap_or_default();
        let text = match argument.kind {
            Kind::OneOf => format!("<{}>", parts.join("|")),
            Kind::Block => format!("({})", parts.join(" ")),
            Kind::PureToken => String::new(),
            Kind::Key
            | Kind::String
            | Kind::Integer
            | Kind::Double
            | Kind::Pattern
            | Kind::UnixTime => format!("{}:{}", argument.name, argument.kind.name()),
        };
        let optional = if argument.is_optional { "?" } else { "" };
        let multiple = if argument.is_multiple { "+" } else { "" };
        format!("{token}{text}{optional}{multiple}")
    }

    #[test]
    fn syntax_parses_to_the_redis_argument_structure() {
        for (name, arguments) in [
            ("get", "key:key"),
            (
                "getex",
                "key:key <EX=seconds:integer|PX=milliseconds:integer|EXAT=unix-time-seconds:unix-time|\
                 PXAT=unix-time-milliseconds:unix-time|PERSIST=>?",
            ),
            ("mget", "key:key+"),
            ("mset", "(key:key value:string)+"),
            ("info", "section:string?+"),
            ("copy", "source:key destination:key DB=destination-db:integer? REPLACE=?"),
            (
                "hello",
                "(protover:integer (AUTH=username:string password:string)? SETNAME=clientname:string?)?",
            ),
            ("client|reply", "<ON=|OFF=|SKIP=>"),
            ("randomkey", ""),
        ] {
            let (command, subcommand) = name.split_once('|').unwrap_or((name, ""));
            let id = table::find(command.as_bytes()).expect("a known command");
            let parsed = parse(id.resolve(subcommand.as_bytes()).syntax);
            let text: Vec<String> = parsed.iter().map(render).collect();
            assert_eq!(text.join(" "), arguments, "{name}");
        }
    }

    #[test]
    fn filters_parse_to_nested_choices() {
        for (syntax, arguments) in [
            (
                "[TYPE <NORMAL|PUBSUB>] [ID client-id [client-id ...]]",
                "TYPE=<NORMAL=|PUBSUB=>? ID=client-id:integer?+",
            ),
            ("[USER username] [SKIPME <YES|NO>]", "USER=username:string? SKIPME=<YES=|NO=>?"),
        ] {
            assert_eq!(Vec::from_iter(parse(syntax).iter().map(render)).join(" "), arguments);
        }
        let id = table::find(b"client").expect("a known command");
        let [kill] = &parse(id.resolve(b"kill").syntax)[..] else { panic!("one choice") };
        let text = render(kill);
        assert!(text.starts_with("<ip:port:string|<ID=client-id:integer?"), "{text}");
        assert!(text.ends_with("|SKIPME=<YES=|NO=>?|MAXAGE=maxage:integer?>+>"), "{text}");
    }

    /// Returns the minimum number of words in an argument. For a choice, counts the first
    /// alternative.
    fn min_arity(argument: &Argument) -> usize {
        let mut parts = argument.parts.iter().map(min_arity);
        let value = match argument.kind {
            Kind::PureToken => 0,
            Kind::Block => parts.sum(),
            Kind::OneOf => parts.next().unwrap_or(0),
            Kind::Key
            | Kind::String
            | Kind::Integer
            | Kind::Double
            | Kind::Pattern
            | Kind::UnixTime => 1,
        };
        if argument.is_optional { 0 } else { value + usize::from(argument.token.is_some()) }
    }

    #[test]
    fn every_command_has_a_syntax_matching_its_arity() {
        let all = table::COMMANDS
            .iter()
            .flat_map(|command| core::iter::once(command).chain(command.subcommands));
        for command in all {
            let arguments: usize = parse(command.syntax).iter().map(min_arity).sum();
            let least = command.name.split('|').count() + arguments;
            let is_exact = usize::from(command.arity.unsigned_abs()) == least;
            assert!(is_exact || !command.subcommands.is_empty(), "{} takes {least}", command.name);
        }
    }

    /// `redis-cli` 7.0 crashes at its start if `COMMAND DOCS` has a group without parts.
    #[test]
    fn no_command_has_an_empty_group() {
        let subcommands = table::COMMANDS.iter().flat_map(|command| command.subcommands);
        for command in table::COMMANDS.iter().chain(subcommands) {
            let text = String::from_iter(parse(command.syntax).iter().map(render));
            assert!(!text.contains("()"), "{}: {text}", command.name);
        }
    }
}
