//! Replaces the engine in a build without the `lua` feature.
#![expect(
    clippy::needless_pass_by_ref_mut,
    clippy::missing_errors_doc,
    reason = "the signatures are those of the engine"
)]

use std::sync::Arc;

use ringhold_request::error::Failure;

use super::{Digest, Function, Hooks, Host, Invocation, KillSwitch, Limits, Script};

/// An engine that cannot be created.
#[derive(Debug)]
pub enum Engine {}

impl Engine {
    pub(super) fn new(_: Hooks, _: &Arc<KillSwitch>) -> Result<Self, Failure> {
        Err(Failure::text("ERR this node cannot run scripts: build it with the `scripts` feature"))
    }

    pub fn find(&self, _: Digest) -> Option<usize> {
        match *self {}
    }

    pub fn find_library(&self, _: &Script) -> Option<usize> {
        match *self {}
    }

    pub fn list_functions(&mut self, _: usize, _: Limits) -> Result<Vec<Function>, Failure> {
        match *self {}
    }

    pub fn script(&self, _: usize) -> &Arc<Script> {
        match *self {}
    }

    pub fn compile(&mut self, _: &Arc<Script>, _: Limits) -> Result<usize, Failure> {
        match *self {}
    }

    pub fn run(
        &mut self,
        _: usize,
        _: &Invocation<'_>,
        _: &mut dyn Host,
        _: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        match *self {}
    }

    pub fn work(&self) -> u64 {
        match *self {}
    }

    pub(super) fn trim(&mut self) -> bool {
        match *self {}
    }
}
