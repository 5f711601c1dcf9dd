//! Follows the declared keys through local variables and the parameters of local functions.
//!
//! A value *escapes* if it goes anywhere else. An escaped list may be changed, and an escaped
//! function may be called from anywhere, with any arguments.

use ringhold_wire::resp::table::{Flags, KeySpec, Traits, find};

use super::facts::{Fact, Facts};

/// What is known about an expression or a variable.
#[derive(Clone, Copy)]
pub(super) struct Value<'a> {
    pub(super) kind: Kind<'a>,
    /// It is always a declared key or nil.
    is_key: Fact,
    /// It is always the unchanged list of the declared keys.
    is_list: Fact,
    /// It is never reassigned and never escapes.
    is_tracked: Fact,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind<'a> {
    Other,
    /// A quoted string, with its escapes unresolved.
    Text(&'a [u8]),
    Global(&'a [u8]),
    /// An element of a table, which is tracked if this holds.
    Element(Fact),
    /// The function with this index.
    Function(usize),
    /// `redis.call` or `redis.pcall`.
    Command,
    /// `redis.register_function`.
    Register,
}

impl<'a> Value<'a> {
    pub(super) const OTHER: Self = Self::of(Kind::Other);

    pub(super) const fn of(kind: Kind<'a>) -> Self {
        Self { kind, is_key: Fact::FALSE, is_list: Fact::FALSE, is_tracked: Fact::FALSE }
    }

    pub(super) fn element(self) -> Self {
        Self { is_key: self.is_list, ..Self::of(Kind::Element(self.is_tracked)) }
    }
}

struct Function<'a> {
    parameters: Vec<Value<'a>>,
    is_tracked: Fact,
    /// It and the functions that it calls use only declared keys.
    is_confined: Fact,
    /// They run no command at all.
    is_pure: Fact,
}

pub(super) struct Flow<'a> {
    facts: Facts,
    /// Every command is a call that this analysis has seen.
    is_complete: Fact,
    /// The first one is the top-level code.
    functions: Vec<Function<'a>>,
    /// The index of the function that is being parsed.
    pub(super) current: usize,
    /// The name of each registered function if it is a literal, and whether it is confined.
    registered: Vec<(Option<&'a [u8]>, Fact)>,
}

impl<'a> Flow<'a> {
    /// Returns the analysis, and the value of `KEYS`.
    pub(super) fn new() -> (Self, Value<'a>) {
        let mut facts = Facts::default();
        let is_complete = facts.assume();
        let mut flow =
            Self { facts, is_complete, functions: Vec::new(), current: 0, registered: Vec::new() };
        flow.begin_function();
        let keys = Value { is_key: Fact::FALSE, ..flow.add_parameter() };
        (flow, keys)
    }

    pub(super) fn begin_function(&mut self) -> Value<'a> {
        let [is_tracked, is_confined, is_pure] = [(); 3].map(|()| self.facts.assume());
        self.current = self.functions.len();
        self.functions.push(Function { parameters: Vec::new(), is_tracked, is_confined, is_pure });
        Value { is_tracked, ..Value::of(Kind::Function(self.current)) }
    }

    pub(super) fn add_parameter(&mut self) -> Value<'a> {
        let function = &mut self.functions[self.current];
        let [is_key, is_tracked] = [(); 2].map(|()| self.facts.derive(function.is_tracked));
        let is_list = self.facts.derive(is_tracked);
        *function.parameters.push_mut(Value { kind: Kind::Other, is_key, is_list, is_tracked })
    }

    /// Returns a new local variable that starts with `value`.
    pub(super) fn declare(&mut self, value: Value<'a>) -> Value<'a> {
        let is_callable = matches!(value.kind, Kind::Function(_) | Kind::Command);
        let kind = if is_callable { value.kind } else { Kind::Other };
        Value { kind, is_key: self.facts.derive(value.is_key), ..value }
    }

    /// Returns the field `name` of the `redis` library.
    pub(super) fn api(&self, name: &[u8]) -> Value<'a> {
        match name {
            b"call" | b"pcall" => {
                Value { is_tracked: self.is_complete, ..Value::of(Kind::Command) }
            }
            b"register_function" => Value::of(Kind::Register),
            _ => Value::OTHER,
        }
    }

    pub(super) fn escape(&mut self, value: Value<'_>) {
        self.facts.refute(value.is_tracked);
    }

    pub(super) fn assign_to(&mut self, target: Value<'_>) {
        if let Kind::Element(table) = target.kind {
            self.facts.refute(table);
        }
        self.facts.refute(target.is_key);
        self.escape(target);
    }

    /// Returns the result of a call.
    pub(super) fn call(&mut self, callee: Value<'a>, args: &[Value<'a>]) -> Value<'a> {
        let mut escaping = args;
        match (callee.kind, args) {
            (Kind::Global(b"unpack"), [list, ..]) => return list.element(),
            (Kind::Register, &[name, callback]) => {
                self.register(name, callback);
                return Value::OTHER;
            }
            (Kind::Function(idx), _) => {
                let (caller, callee) = (&self.functions[self.current], &self.functions[idx]);
                self.facts.require(caller.is_confined, callee.is_confined);
                self.facts.require(caller.is_pure, callee.is_pure);
                escaping = args.get(callee.parameters.len()..).unwrap_or_default();
                self.pass(args, idx);
            }
            (Kind::Command, _) => {
                let caller = &self.functions[self.current];
                self.facts.refute(caller.is_pure);
                for key in keys_among(args).unwrap_or(&[Value::OTHER]) {
                    self.facts.require(caller.is_confined, key.is_key);
                }
            }
            _ => {}
        }
        escaping.iter().for_each(|it| self.escape(*it));
        Value::OTHER
    }

    fn pass(&mut self, args: &[Value<'_>], function: usize) {
        for (idx, parameter) in self.functions[function].parameters.iter().enumerate() {
            let arg = args.get(idx).unwrap_or(&Value::OTHER);
            self.facts.require(parameter.is_key, arg.is_key);
            self.facts.require(parameter.is_list, arg.is_list);
            match arg.kind == Kind::Other {
                true => self.facts.require(arg.is_tracked, parameter.is_tracked),
                false => self.facts.refute(arg.is_tracked),
            }
        }
    }

    fn register(&mut self, name: Value<'a>, callback: Value<'a>) {
        let Kind::Function(idx) = callback.kind else { return self.escape(callback) };
        self.pass(&[Value { is_list: self.is_complete, ..Value::OTHER }], idx);
        let name = if let Kind::Text(name) = name.kind { Some(name) } else { None };
        self.registered
            .push((name.filter(|it| !it.contains(&b'\\')), self.functions[idx].is_confined));
    }

    fn escaped(&self) -> impl Iterator<Item = &Function<'a>> {
        self.functions.iter().filter(|it| !self.facts.holds(it.is_tracked))
    }

    pub(super) fn is_script_confined(&self) -> bool {
        self.facts.holds(self.is_complete)
            && self
                .escaped()
                .chain(self.functions.first())
                .all(|it| self.facts.holds(it.is_confined))
    }

    /// Returns the functions of a library that may use undeclared keys, or `None` if any may.
    pub(super) fn straying_functions(&self) -> Option<Vec<&'a [u8]>> {
        // An escaped closure can outlive its call, and keep the keys of that call.
        let is_known = self.facts.holds(self.is_complete)
            && self.escaped().all(|it| self.facts.holds(it.is_pure));
        let straying = self.registered.iter().filter(|it| !self.facts.holds(it.1));
        is_known.then(|| straying.map(|it| it.0).collect())?
    }
}

/// Returns the arguments of a command that may be keys, or `None` if it may use others too.
fn keys_among<'v, 'a>(args: &'v [Value<'a>]) -> Option<&'v [Value<'a>]> {
    let [Value { kind: Kind::Text(name), .. }, args @ ..] = args else { return None };
    let command = find(name)?.command();
    let is_ordinary = command.subcommands.is_empty()
        && command.name != "select"
        && !command.traits.has(Traits::LOCKS_ALL_SHARDS)
        && !command.traits.has(Traits::CROSS_DATABASE);
    match command.keys {
        _ if !is_ordinary => None,
        // An option such as `STORE` may name a key.
        _ if command.flags.has(Flags::MOVABLE_KEYS) => Some(args),
        [] => Some(&[]),
        [KeySpec { first: 1, last: 0, is_counted: false, .. }] => args.get(..1),
        _ => Some(args),
    }
}
