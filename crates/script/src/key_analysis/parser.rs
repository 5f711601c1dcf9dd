//! Walks the grammar of Lua 5.1, resolves names, and reports each use of a value to the [`Flow`].
//!
//! It accepts some invalid code, which never runs. A method returns `None` to give up the proof.

use super::flow::{Flow, Kind, Value};
use super::lexer::{is_string, tokens_of};

/// Maximum nesting of blocks and expressions.
const DEPTH_MAX: usize = 64;
/// Maximum number of variables in scope, which bounds the cost of resolving a name.
const VARIABLES_MAX: usize = 400;

struct Parser<'t, 'a> {
    rest: &'t [&'a [u8]],
    /// The variables in scope, innermost last.
    variables: Vec<(&'a [u8], Value<'a>)>,
    depth: usize,
    flow: Flow<'a>,
}

pub(super) fn analyze(code: &[u8]) -> Option<Flow<'_>> {
    let (tokens, (flow, keys)) = (tokens_of(code)?, Flow::new());
    let mut parser = Parser { rest: &tokens, variables: vec![(b"KEYS", keys)], depth: 0, flow };
    parser.statements()?;
    parser.rest.is_empty().then_some(parser.flow)
}

impl<'a> Parser<'_, 'a> {
    fn token(&mut self) -> Option<&'a [u8]> {
        self.rest.split_off_first().copied()
    }

    fn accept(&mut self, token: &str) -> bool {
        self.rest.first() == Some(&token.as_bytes()) && self.token().is_some()
    }

    fn expect(&mut self, token: &str) -> Option<()> {
        self.accept(token).then_some(())
    }

    fn list<T>(&mut self, item: fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.accept(",") {
            items.push(item(self)?);
        }
        Some(items)
    }

    /// Parses `body` in a scope of its own.
    fn nested<T>(&mut self, body: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let count = self.variables.len();
        self.depth += 1;
        let result = (self.depth <= DEPTH_MAX).then(|| body(self))?;
        self.depth -= 1;
        self.variables.truncate(count);
        result
    }

    fn declare(&mut self, names: &[&'a [u8]], values: &[Value<'a>]) {
        for (idx, name) in names.iter().enumerate() {
            self.variables
                .push((name, self.flow.declare(*values.get(idx).unwrap_or(&Value::OTHER))));
        }
    }

    fn is_at_block_end(&self) -> bool {
        matches!(self.rest, [] | [b"end" | b"else" | b"elseif" | b"until", ..])
    }

    fn statements(&mut self) -> Option<()> {
        while !self.is_at_block_end() {
            self.statement()?;
        }
        Some(())
    }

    fn block_to_end(&mut self) -> Option<()> {
        self.nested(Self::statements)?;
        self.expect("end")
    }

    fn statement(&mut self) -> Option<()> {
        let start = self.rest;
        match self.token()? {
            b";" | b"break" => Some(()),
            b"return" if self.is_at_block_end() || self.accept(";") => Some(()),
            // The body of a `while` reads as a `do` statement.
            b"return" | b"while" => self.list(Self::escaping).map(drop),
            b"do" => self.block_to_end(),
            b"if" => self.branches(),
            b"for" => self.nested(Self::for_loop),
            b"repeat" => self.nested(|it| {
                it.statements()?;
                it.expect("until")?;
                it.escaping()
            }),
            b"function" => self.function_assignment(),
            b"local" if self.accept("function") => {
                let name = self.token()?;
                self.function(Some(name)).map(drop)
            }
            b"local" => {
                let names = self.list(Self::token)?;
                let values =
                    if self.accept("=") { self.list(Self::expression)? } else { Vec::new() };
                self.declare(&names, &values);
                Some(())
            }
            _ => {
                self.rest = start;
                let targets = self.list(Self::suffixed)?;
                if self.accept("=") {
                    targets.into_iter().for_each(|it| self.flow.assign_to(it));
                    self.list(Self::escaping)?;
                }
                Some(())
            }
        }
    }

    fn branches(&mut self) -> Option<()> {
        loop {
            self.expression()?;
            self.expect("then")?;
            self.nested(Self::statements)?;
            if !self.accept("elseif") {
                self.accept("else");
                return self.block_to_end();
            }
        }
    }

    fn for_loop(&mut self) -> Option<()> {
        let names = self.list(Self::token)?;
        self.expect("=").or_else(|| self.expect("in"))?;
        let value = match *self.rest {
            [name @ (b"ipairs" | b"pairs"), b"(", _, b")", b"do", ..]
                if self.variables.iter().all(|it| it.0 != name) =>
            {
                self.token()?;
                self.expression()?.element()
            }
            _ => self.list(Self::escaping).map(|_| Value::OTHER)?,
        };
        self.declare(&names, &[Value::OTHER, value]);
        self.expect("do")?;
        self.block_to_end()
    }

    fn function_assignment(&mut self) -> Option<()> {
        let target = self.variable()?;
        self.flow.assign_to(target);
        while self.accept(".") || self.accept(":") {
            self.token()?;
        }
        self.function(None).map(|it| self.flow.escape(it))
    }

    /// Parses the parameters and the body of a function, in which its `name` is visible.
    fn function(&mut self, name: Option<&'a [u8]>) -> Option<Value<'a>> {
        let (outer, function) = (self.flow.current, self.flow.begin_function());
        self.declare(name.as_slice(), &[function]);
        self.nested(|it| {
            it.expect("(")?;
            while !it.accept(")") {
                let name = it.token().filter(|_| it.variables.len() < VARIABLES_MAX)?;
                match name {
                    b"," => {}
                    b"..." => it.declare(&[b"arg"], &[]),
                    _ => it.variables.push((name, it.flow.add_parameter())),
                }
            }
            it.block_to_end()
        })?;
        self.flow.current = outer;
        Some(function)
    }

    /// Parses an expression whose value is not followed any further.
    fn escaping(&mut self) -> Option<()> {
        self.expression().map(|it| self.flow.escape(it))
    }

    fn expression(&mut self) -> Option<Value<'a>> {
        let mut value = self.nested(Self::operand)?;
        while self.rest.first().is_some_and(|it| is_binary_operator(it)) {
            self.token()?;
            // A metamethod of one operand gets the other.
            self.flow.escape(std::mem::replace(&mut value, Value::OTHER));
            self.nested(Self::operand).map(|it| self.flow.escape(it))?;
        }
        Some(value)
    }

    fn operand(&mut self) -> Option<Value<'a>> {
        let start = self.rest;
        match self.token()? {
            // The power operator binds more tightly, and would get the operand.
            b"#" | b"-" | b"not" => {
                let value = self.nested(Self::operand)?;
                if let [b"^", ..] = self.rest {
                    self.flow.escape(value);
                }
            }
            b"function" => return self.function(None),
            b"{" => self.fields()?.into_iter().for_each(|it| self.flow.escape(it.1)),
            [b'"' | b'\'', text @ .., _] => return Some(Value::of(Kind::Text(text))),
            b"nil" | b"true" | b"false" | [b'0'..=b'9' | b'.' | b'[', ..] => {}
            _ => {
                self.rest = start;
                return self.suffixed();
            }
        }
        Some(Value::OTHER)
    }

    /// Parses the rest of a table. A field without a literal name gets an empty one.
    fn fields(&mut self) -> Option<Vec<(&'a [u8], Value<'a>)>> {
        let mut fields = Vec::new();
        while !self.accept("}") {
            let mut name = &[][..];
            if self.accept("[") {
                self.escaping()?;
                self.expect("]")?;
            } else if let [_, b"=", ..] = self.rest {
                name = self.token()?;
            }
            self.accept("=");
            fields.push((name, self.expression()?));
            _ = self.accept(",") || self.accept(";");
        }
        Some(fields)
    }

    fn variable(&mut self) -> Option<Value<'a>> {
        let name = self.token().filter(|_| self.variables.len() <= VARIABLES_MAX)?;
        match (name, self.variables.iter().rfind(|it| it.0 == name)) {
            // A method may hide this variable behind its implicit parameter.
            (b"self", Some(&(_, value))) => {
                self.flow.assign_to(value);
                Some(Value::OTHER)
            }
            (_, Some(&(_, value))) => Some(value),
            (b"_G" | b"loadstring", None) => None,
            (b"redis" | b"server", None) => {
                self.expect(".")?;
                self.token().map(|field| self.flow.api(field))
            }
            (_, None) => Some(Value::of(Kind::Global(name))),
        }
    }

    /// Parses a name or a parenthesis, with the indexes and calls that follow it.
    fn suffixed(&mut self) -> Option<Value<'a>> {
        let mut value = match self.accept("(") {
            true => self.expression().filter(|_| self.accept(")"))?,
            false => self.variable()?,
        };
        loop {
            value = if self.accept(".") || self.accept(":") {
                self.flow.escape(value);
                self.token().map(|_| Value::OTHER)?
            } else if self.accept("[") {
                self.escaping()?;
                self.expect("]").map(|()| value.element())?
            } else if self
                .rest
                .first()
                .is_some_and(|&it| matches!(it, b"(" | b"{") || is_string(it))
            {
                let args = self.arguments(value)?;
                self.flow.call(value, &args)
            } else {
                return Some(value);
            };
        }
    }

    fn arguments(&mut self, callee: Value<'a>) -> Option<Vec<Value<'a>>> {
        let is_enclosed = self.accept("(");
        let is_named = callee.kind == Kind::Register && self.accept("{");
        let args = match self.rest {
            _ if is_named => self.named_registration()?,
            [b")", ..] => Vec::new(),
            _ if is_enclosed => self.list(Self::expression)?,
            _ => vec![self.operand()?],
        };
        (!is_enclosed || self.accept(")")).then_some(args)
    }

    /// Returns the name and the callback among the named arguments of `register_function`.
    fn named_registration(&mut self) -> Option<Vec<Value<'a>>> {
        let mut args = vec![Value::OTHER; 2];
        for (name, value) in self.fields()? {
            match name {
                b"function_name" => args[0] = value,
                b"callback" => args[1] = value,
                b"flags" | b"description" => {}
                _ => return None,
            }
        }
        Some(args)
    }
}

fn is_binary_operator(token: &[u8]) -> bool {
    matches!(token, b"and" | b"or" | b".." | b"==" | b"~=" | b"<=" | b">=")
        || matches!(token, [byte] if b"+-*/%^<>".contains(byte))
}
