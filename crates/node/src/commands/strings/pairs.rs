//! Commands that store several key-value pairs: `MSET`, `MSETNX` and `MSETEX`.

use std::collections::BTreeMap;
use std::ops::Range;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

use super::{check_streamed, new_value};
use crate::commands::atomic::LockScope;
use crate::commands::entry::ValueType;
use crate::commands::ops::{self, TtlOptions};
use crate::commands::options::{Expiry, ExpiryOption};
use crate::commands::{Call, CommandResult};
use crate::connection::locator::Locator;
use crate::encoding::encode_args;

/// The parsed arguments of such a command.
#[derive(Clone, Debug)]
pub(crate) struct Pairs {
    /// The indices of the keys and values. Any options follow them.
    idxs: Range<usize>,
    /// Whether all keys must exist (true) or none may (false). `None` if there is no condition.
    pub(crate) must_exist: Option<bool>,
    is_ttl_kept: bool,
    expiry: Option<ExpiryOption>,
}

/// The part of such a command for one slot.
pub(crate) struct SlotPairs {
    pub(crate) slot: Slot,
    /// The encoded command, with the same options.
    pub(crate) command: Vec<u8>,
}

impl Pairs {
    /// Parses the arguments of command `id`.
    pub(crate) fn parse(id: CommandId, args: Args<'_>) -> Result<Self, Failure> {
        let must_exist = (id == CommandId::MSetNx).then_some(false);
        let mut pairs = Self { idxs: 1..args.len(), must_exist, is_ttl_kept: false, expiry: None };
        if id != CommandId::MSetEx {
            let is_even = args.len().is_multiple_of(2);
            return if is_even { Err(Failure::arity(id.command())) } else { Ok(pairs) };
        }
        let count = number::parse_i64(args.get(1)).filter(|it| (1..=i32::MAX.into()).contains(it));
        let count = count.and_then(|count| usize::try_from(count).ok());
        let count = count.ok_or(Failure::text("ERR invalid numkeys value or out of range"))?;
        if count > (args.len() - 2) / 2 {
            return Err(Failure::SYNTAX);
        }
        pairs.idxs = 2..2 + 2 * count;
        pairs.parse_options(args)?;
        Ok(pairs)
    }

    fn parse_options(&mut self, args: Args<'_>) -> CommandResult {
        let mut idx = self.idxs.end;
        while idx < args.len() {
            match args.get(idx).to_ascii_lowercase().as_slice() {
                b"nx" if self.must_exist != Some(true) => self.must_exist = Some(false),
                b"xx" if self.must_exist != Some(false) => self.must_exist = Some(true),
                b"keepttl" if self.expiry.is_none() => self.is_ttl_kept = true,
                _ if self.is_ttl_kept => return Err(Failure::SYNTAX),
                _ => {
                    self.expiry = Some(ExpiryOption::parse(args, idx, self.expiry)?);
                    idx += 1;
                }
            }
            idx += 1;
        }
        // Checked here too, so that a command on several nodes fails before it tests its condition.
        match self.expiry.map(|expiry| number::parse_i64(args.get(expiry.idx))) {
            Some(None) => Err(Failure::NOT_INTEGER),
            Some(Some(..=0)) => Err(Failure::invalid_expire("msetex")),
            Some(Some(_)) | None => Ok(()),
        }
    }

    /// Splits the command by slot, in ascending order.
    pub(crate) fn by_slot(&self, args: Args<'_>, locator: Locator<'_>) -> Vec<SlotPairs> {
        let mut slots: BTreeMap<Slot, Vec<&[u8]>> = BTreeMap::new();
        for idx in self.key_idxs() {
            let pair = [args.get(idx), args.get(idx + 1)];
            slots.entry(locator.key(pair[0]).slot).or_default().extend(pair);
        }
        let part = |(slot, pairs): (Slot, Vec<&[u8]>)| {
            let count = (pairs.len() / 2).to_string();
            let mut argv = [args.get(0), count.as_bytes()][..self.idxs.start].to_vec();
            argv.extend(&pairs);
            argv.extend((self.idxs.end..args.len()).map(|idx| args.get(idx)));
            SlotPairs { slot, command: encode_args(&argv) }
        };
        slots.into_iter().map(part).collect()
    }

    pub(crate) fn key_idxs(&self) -> impl Iterator<Item = usize> + use<> {
        self.idxs.clone().step_by(2)
    }
}

/// `MSET key value [key value …]`
pub(crate) fn mset(call: &mut Call<'_, '_>) -> CommandResult {
    store(CommandId::MSet, call)?;
    call.reply().ok();
    Ok(())
}

/// `MSETNX key value [key value …]`
pub(crate) fn msetnx(call: &mut Call<'_, '_>) -> CommandResult {
    let is_stored = store(CommandId::MSetNx, call)?;
    call.reply().integer(i64::from(is_stored));
    Ok(())
}

/// `MSETEX numkeys key value [key value …] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub(crate) fn msetex(call: &mut Call<'_, '_>) -> CommandResult {
    let is_stored = store(CommandId::MSetEx, call)?;
    call.reply().integer(i64::from(is_stored));
    Ok(())
}

/// Writes all pairs if the condition holds, and returns whether it did. Other clients see all
/// writes at once, or none if memory runs out.
fn store(id: CommandId, call: &mut Call<'_, '_>) -> Result<bool, Failure> {
    let pairs = Pairs::parse(id, call.args)?;
    let expiry = match pairs.expiry {
        Some(option) => call.parse_expiry(option, id.command().name)?,
        None if pairs.is_ttl_kept => Expiry::Keep,
        None => Expiry::Default,
    };
    check_streamed(call)?;
    call.transact(LockScope::Command(id), |call| {
        let mut exists = |idx| call.peek(call.key(idx), |_| ()).is_some();
        if pairs.must_exist.is_some_and(|wanted| pairs.key_idxs().any(|idx| exists(idx) != wanted))
        {
            return Ok(false);
        }
        put_all(&pairs, expiry, call).map(|()| true)
    })
}

fn put_all(pairs: &Pairs, expiry: Expiry, call: &mut Call<'_, '_>) -> CommandResult {
    let default_ttl = call.node.namespaces.default_ttl(call.state.namespace);
    let ttl_options = TtlOptions::of(expiry, default_ttl);
    for idx in pairs.key_idxs() {
        let target = call.target(idx, ValueType::Any);
        let new = new_value(call.args, call.large, idx + 1, ttl_options);
        let _unconditional = ops::put(call.access, target, new, |_| true)?;
    }
    Ok(())
}
