//! Stores, deletes and counters. The CAS value of an entry is its version.

use ringhold_request::error::Failure;
use ringhold_store::entry::{Decision, ValueRef};
use ringhold_store::shard::{PlainValue, Probe};
use ringhold_types::entry::Deadlines;
use ringhold_wire::memcache::encode::{Hit, Status};
use ringhold_wire::memcache::{Arithmetic, Delete, Mode, Store, parse_counter};

use super::entry::{Editor, KeyRequest, LEASE_MARK, Metadata, string};
use super::errors;
use super::read::ttl_secs;
use crate::commands::CommandResult;

impl Editor<'_> {
    /// Executes a write without a condition. `probe` is the result of prefetching the key.
    #[inline(always)]
    pub(crate) fn set(&mut self, store: &Store, probe: &Probe) -> CommandResult {
        let KeyRequest { exchange, key, now, .. } = self.request;
        let (value, deadlines) = (exchange.value(), self.deadlines(store.expiration));
        let is_plain = deadlines.hard.is_none() && store.client_flags == 0;
        let plain = PlainValue { value, is_cached: deadlines.is_cached };
        let cas = match is_plain.then(|| self.shard.replace(probe, key, now, plain)).flatten() {
            Some(version) => version.0,
            None => self
                .put(value, &Metadata::new(deadlines, store.client_flags))
                .map_err(|failure| self.refuse(store, failure))?,
        };
        self.reply(Status::Done(cas));
        Ok(())
    }

    /// Deletes the value that a refused write has outdated, as memcached does. With `noreply`, the
    /// client would not learn that it is still served.
    #[cold]
    fn refuse(&mut self, store: &Store, failure: Failure) -> Failure {
        if store.is_unconditional() {
            self.apply(|| Decision::Delete).expect("a delete needs no memory");
        }
        failure
    }

    /// Executes any write of a value.
    pub(super) fn store(&mut self, store: &Store) -> CommandResult {
        let old = self.peek().map(|entry| (entry.version().0, entry.deadlines()));
        let status = match (store.mode, store.cas, old) {
            (Mode::Append | Mode::Prepend, ..) => return self.concatenate(store),
            (Mode::Add, _, Some(_)) | (Mode::Replace, None, None) => Status::NotStored,
            (_, Some(cas), None) if self.lease_cas() != Some(cas) => Status::NotFound,
            (_, Some(cas), Some((version, deadlines))) if cas != version => {
                let is_accepted = store.is_invalidating && cas & !LEASE_MARK <= version;
                if is_accepted { self.store_stale(store, deadlines)? } else { Status::Changed }
            }
            _ => return self.set(store, &Probe::NONE),
        };
        self.reply(status);
        Ok(())
    }

    /// Stores an outdated value as stale. The entry keeps its TTL, and a refresh stays in flight.
    fn store_stale(&mut self, store: &Store, old: Deadlines) -> Result<Status, Failure> {
        let was_leased = self.lease_cas().is_some();
        let mut metadata = Metadata::new(old, store.client_flags);
        metadata.deadlines.soft = Some(self.clock());
        let cas = self.put(self.request.exchange.value(), &metadata)?;
        if was_leased {
            self.claim_refresh(old);
        }
        Ok(Status::Done(cas))
    }

    fn concatenate(&mut self, store: &Store) -> CommandResult {
        let entry = string(self.peek())?;
        let Some(entry) = entry.filter(|it| store.cas.is_none_or(|cas| cas == it.version().0))
        else {
            if let (None, Some(expiration)) = (entry, store.vivify) {
                return self.set(&Store { expiration, ..*store }, &Probe::NONE);
            }
            self.reply(if entry.is_some() { Status::Changed } else { Status::NotStored });
            return Ok(());
        };
        let old = entry.value()?;
        let (old, new) = (old.get(), ValueRef::Bytes(self.request.exchange.value()));
        if old.len() + new.len() > self.request.node.geometry.value_len_max {
            return Err(errors::TOO_LARGE);
        }
        let value = joined(&if store.mode == Mode::Append { [old, new] } else { [new, old] });
        let metadata = Metadata::of(&entry);
        self.copied_len = value.len();
        let cas = self.put(&value, &metadata)?;
        self.request.exchange.concatenated(cas, value.len(), &mut self.out.bytes);
        Ok(())
    }

    /// Deletes an entry of any type, or makes a string stale or empty. Each ends the key's fill
    /// lease.
    pub(super) fn delete(&mut self, delete: &Delete) -> CommandResult {
        let entry = self.peek();
        let lease = || delete.cas.and_then(|_| self.lease_cas());
        let status = match (entry.map(|entry| entry.version().0).or_else(lease), delete.cas) {
            (Some(current), Some(cas)) if current != cas => {
                self.reply(Status::Changed);
                return Ok(());
            }
            (Some(_), _) => Status::Done(0),
            (None, _) => Status::NotFound,
        };
        if let Some(entry) = string(entry.filter(|_| delete.is_invalidating || delete.is_emptying))?
        {
            // Writing the value again gives it a new version, which outdates the fills in flight.
            let value = if delete.is_emptying {
                Vec::new()
            } else {
                entry.value()?.into_bytes().into_owned()
            };
            let mut metadata = Metadata::of(&entry);
            if delete.is_invalidating {
                metadata.deadlines = self.touched(metadata.deadlines, delete.touch);
                metadata.deadlines.soft = Some(self.clock());
            }
            self.copied_len = value.len();
            self.put(&value, &metadata)?;
        } else {
            self.apply(|| Decision::Delete)?;
        }
        self.reply(status);
        Ok(())
    }

    /// Increments, decrements or creates a counter.
    pub(super) fn arithmetic(&mut self, arithmetic: &Arithmetic) -> CommandResult {
        let Arithmetic { delta, is_decrement, vivify, initial, touch, cas } = *arithmetic;
        let entry = string(self.peek())?;
        let was_used = entry.is_some();
        let (number, mut metadata) = match (entry, vivify) {
            (Some(entry), _) if entry.value_len() == 0 => return Err(errors::NOT_NUMERIC),
            (Some(entry), _) if cas.is_none_or(|cas| cas == entry.version().0) => {
                let value = entry.value()?;
                let ValueRef::Bytes(text) = value.get() else { return Err(errors::NOT_NUMERIC) };
                let old = parse_counter(text).ok_or(errors::NOT_NUMERIC)?;
                let new =
                    if is_decrement { old.saturating_sub(delta) } else { old.wrapping_add(delta) };
                (new, Metadata::of(&entry))
            }
            (None, Some(expiration)) => (initial, Metadata::new(self.deadlines(expiration), 0)),
            (entry, _) => {
                self.reply(if entry.is_some() { Status::Changed } else { Status::NotFound });
                return Ok(());
            }
        };
        metadata.deadlines = self.touched(metadata.deadlines, touch);
        let mut buffer = itoa::Buffer::new();
        let text = buffer.format(number).as_bytes();
        let cas = self.put(text, &metadata)?;
        let ttl_secs = ttl_secs(metadata.deadlines.hard, self.clock());
        let hit = Hit { len: text.len(), cas, ttl_secs, was_used, ..Hit::default() };
        self.request.exchange.counter(number, &hit, &mut self.out.bytes);
        Ok(())
    }
}

fn joined(parts: &[ValueRef<'_>]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(parts.iter().map(ValueRef::len).sum());
    for part in parts {
        match part {
            ValueRef::Bytes(part) => bytes.extend_from_slice(part),
            ValueRef::Large(large) => large.chunks().for_each(|it| bytes.extend_from_slice(it)),
        }
    }
    bytes
}
