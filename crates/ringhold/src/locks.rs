//! The lock types for shards. They come from `parking_lot`, or from shuttle under `cfg(shuttle)`,
//! so that tests can control the lock order and detect deadlocks.

#[cfg(not(all(test, shuttle)))]
pub(crate) use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

#[cfg(all(test, shuttle))]
pub(crate) use shuttle::sync::{RwLockReadGuard, RwLockWriteGuard};

/// Shuttle's lock with the interface of `parking_lot`.
#[cfg(all(test, shuttle))]
#[derive(Debug)]
pub(crate) struct RwLock<T>(shuttle::sync::RwLock<T>);

#[cfg(all(test, shuttle))]
impl<T> RwLock<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(shuttle::sync::RwLock::new(value))
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().expect("the lock is not poisoned")
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write().expect("the lock is not poisoned")
    }

    pub(crate) fn try_write(&self) -> Option<RwLockWriteGuard<'_, T>> {
        self.0.try_write().ok()
    }

    pub(crate) fn try_write_for(&self, _: std::time::Duration) -> Option<RwLockWriteGuard<'_, T>> {
        self.try_write()
    }
}
