//! Carries the calls of a forwarded script back to the monitors of its client's node.

use std::sync::Arc;

use ringhold_types::id::{Member, NamespaceId};

use super::{Broker, State};
use crate::messaging::record::Record;

/// Maximum bytes of the calls that wait for a monitor. Further ones are dropped.
const WAITING_LEN_MAX: usize = 4 << 20;
/// Memory of an argument apart from its bytes.
const ARG_OVERHEAD_LEN: usize = 32;

/// The database and the arguments of a call.
type ScriptCall = (NamespaceId, Vec<Arc<[u8]>>);

/// The calls that have arrived since a monitor last looked.
#[derive(Debug, Default)]
pub(super) struct Monitored {
    calls: Vec<ScriptCall>,
    len: usize,
}

impl Broker {
    /// Sends a call to another member, unless that would delay its messages.
    pub fn send_monitored(&self, to: Member, (namespace, args): ScriptCall) {
        let mut state = self.lock();
        if state.links.get(&to).is_some_and(|link| !link.is_congested()) {
            state.send(to, &Record::Monitored { namespace, args });
        }
    }

    pub fn take_monitored(&self) -> Vec<ScriptCall> {
        std::mem::take(&mut self.lock().monitored).calls
    }
}

impl State {
    pub(super) fn add_monitored(&mut self, call: ScriptCall) {
        if self.monitored.len < WAITING_LEN_MAX {
            self.monitored.len +=
                call.1.iter().map(|arg| arg.len() + ARG_OVERHEAD_LEN).sum::<usize>();
            self.monitored.calls.push(call);
        }
    }
}
