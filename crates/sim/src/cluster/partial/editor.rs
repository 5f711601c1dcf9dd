//! A client that changes the ballast while a fault lasts, so that a returning replica is outdated.

use std::cell::Cell;
use std::rc::Rc;

use ringhold_types::prng::Prng;
use ringhold_types::time::Now;

use crate::cluster::ballast::name_of;
use crate::cluster::node::PORT_RESP;
use crate::cluster::replicas::TTL_BEYOND_RUN;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Outputs};

const CONN: ConnId = ConnId(1);
/// Number of changes in a run. It leaves most keys, and some slots, as they were.
const CHANGES: u32 = 200;

pub(super) struct Editor {
    /// The healthy node to write to, once the fault has begun.
    target: Rc<Cell<Option<HostId>>>,
    key_count: u32,
    prng: Prng,
    changes_left: u32,
}

impl Editor {
    pub(super) fn new(target: Rc<Cell<Option<HostId>>>, key_count: u32, seed: u64) -> Self {
        Self { target, key_count, prng: Prng::new(seed), changes_left: 0 }
    }

    fn next_command(&mut self) -> String {
        let key = name_of(
            u32::try_from(self.prng.below(self.key_count.into())).expect("the bound is a u32"),
        );
        match self.prng.below(4) {
            0 => format!("SET {key} changed\r\n"),
            1 => format!("SET {key}:new added\r\n"),
            2 => format!("DEL {key}\r\n"),
            _ => format!("EXPIRE {key} {}\r\n", TTL_BEYOND_RUN.as_secs()),
        }
    }
}

impl Machine for Editor {
    fn step(&mut self, _now: Now, input: Input<'_>, out: &mut Outputs) {
        if let Some(host) = self.target.take() {
            out.connect(CONN, Address { host, port: PORT_RESP });
        } else if matches!(input, Input::Opened(_)) {
            self.changes_left = CHANGES;
        } else if matches!(input, Input::Tick) && self.changes_left > 0 {
            self.changes_left -= 1;
            out.send(CONN, self.next_command().into_bytes());
        }
    }

    fn tick_stride(&self) -> u32 {
        3
    }
}
