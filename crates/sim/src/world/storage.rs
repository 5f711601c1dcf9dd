//! Schedules and completes disk requests.

use crate::disk::DiskFaults;
use crate::host::Delivery;
use crate::machine::{DiskId, HostId};
use crate::time::{Moment, nanos};
use crate::world::{DiskWork, Event, World};

impl World {
    /// Sets the active faults of a host's disk.
    pub(crate) fn set_disk_faults(&mut self, host: HostId, faults: DiskFaults) {
        self.note(|| format!("{host} has {faults:?}"));
        self.hosts[host.idx()].disk.faults = faults;
    }

    pub(super) fn append(&mut self, host: HostId, file: &'static str, bytes: Vec<u8>) {
        let state = &mut self.hosts[host.idx()];
        state.disk.append(file, &bytes, &mut state.prng);
        self.outputs.recycle(bytes);
    }

    pub(super) fn sync(&mut self, host: HostId, file: &'static str, id: DiskId) {
        let mark = self.hosts[host.idx()].disk.sync_started(file);
        self.schedule_disk(host, DiskWork::Sync { mark, id });
    }

    pub(super) fn replace(&mut self, host: HostId, file: &'static str, bytes: Vec<u8>, id: DiskId) {
        self.hosts[host.idx()].disk.replace_started(file, bytes);
        self.schedule_disk(host, DiskWork::Replace { file, id });
    }

    pub(super) fn read(&mut self, host: HostId, file: &'static str, id: DiskId) {
        self.schedule_disk(host, DiskWork::Read { file, id });
    }

    fn schedule_disk(&mut self, host: HostId, work: DiskWork) {
        let profile = self.profile;
        let state = &mut self.hosts[host.idx()];
        let spread = nanos(profile.sync_max.saturating_sub(profile.sync_min));
        let base =
            profile.sync_min + core::time::Duration::from_nanos(state.prng.below(1 + spread));
        let time = nanos(state.disk.sync_time(base));
        let at = Moment(state.disk_free.max(self.now).0 + time);
        state.disk_free = at;
        let process_epoch = state.process_epoch;
        self.queue.push(at, Event::Disk { host, process_epoch, work });
    }

    pub(super) fn disk_done(&mut self, host: HostId, process_epoch: u32, work: &DiskWork) {
        let state = &mut self.hosts[host.idx()];
        if state.process_epoch != process_epoch {
            return;
        }
        let (is_done, id) = match *work {
            DiskWork::Sync { mark, id } => (state.disk.sync_ended(mark), id),
            DiskWork::Replace { file, id } => (state.disk.replace_ended(file), id),
            DiskWork::Read { file, id } => {
                if let Ok(bytes) = state.disk.read(file) {
                    let bytes = bytes.to_vec();
                    self.deliver(host, Delivery::Contents { id, bytes });
                    return;
                }
                (false, id)
            }
        };
        let completion = if is_done { Delivery::Synced(id) } else { Delivery::DiskFailed(id) };
        self.deliver(host, completion);
    }
}
