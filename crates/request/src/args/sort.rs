//! The options of `SORT` and `SORT_RO`, which determine their keys.

use std::ops::Range;

use ringhold_types::slot::hash_tag;
use ringhold_wire::resp::table::CommandId;

use super::Args;
use super::collection::{End, magnitude};
use crate::error::Failure;

/// The arguments after the key.
#[derive(Debug)]
pub struct Options<'a> {
    pub by: Option<&'a [u8]>,
    pub gets: Vec<&'a [u8]>,
    pub window: Range<usize>,
    pub from: End,
    pub is_alpha: bool,
    pub store_idx: Option<usize>,
}

impl<'a> Options<'a> {
    pub fn parse(id: CommandId, args: Args<'a>) -> Result<Self, Failure> {
        let (gets, window, from) = (Vec::new(), 0..usize::MAX, End::Front);
        let mut options = Self { by: None, gets, window, from, is_alpha: false, store_idx: None };
        let mut idx = 2;
        while idx < args.len() {
            let is = |option, count: usize| idx + count < args.len() && args.is(idx, option);
            idx += if let Ok(from) = args.end(idx, ["asc", "desc"]) {
                options.from = from;
                1
            } else if is("alpha", 0) {
                options.is_alpha = true;
                1
            } else if is("limit", 2) {
                let offset = magnitude(args.integer(idx + 1)?.max(0));
                let count = usize::try_from(args.integer(idx + 2)?).unwrap_or(usize::MAX);
                options.window = offset..offset.saturating_add(count);
                3
            } else if is("store", 1) && id == CommandId::Sort {
                options.store_idx = Some(idx + 1);
                2
            } else if is("by", 1) {
                options.by = Some(args.get(idx + 1));
                2
            } else if is("get", 1) {
                options.gets.push(args.get(idx + 1));
                2
            } else {
                return Err(Failure::SYNTAX);
            };
        }
        Ok(options)
    }
}

/// Returns the index of the key after `STORE`, if the options are valid.
#[cold]
pub fn store_idx(args: Args<'_>) -> Option<usize> {
    Options::parse(CommandId::Sort, args).ok()?.store_idx
}

/// Returns whether the command may read keys that are not among its arguments.
pub fn has_patterns(args: Args<'_>) -> bool {
    args.from(2).values().any(|arg| arg.contains(&b'*'))
}

/// Returns whether a pattern may name a key outside the slot of the sorted one.
pub fn may_leave_slot(id: CommandId, args: Args<'_>) -> bool {
    let Ok(Options { by, gets, .. }) = Options::parse(id, args) else { return false };
    by.into_iter().chain(gets).any(|pattern| {
        let Some(star) = pattern.iter().position(|it| *it == b'*') else { return false };
        let (prefix, tag) = (&pattern[..star], hash_tag(&pattern[..star]));
        tag == prefix || tag != hash_tag(args.get(1))
    })
}
