//! The lock types for shards. They come from `parking_lot`, or from shuttle under `cfg(shuttle)`,
//! so that tests can control the lock order and detect deadlocks.

#[cfg(not(shuttle))]
pub use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
#[cfg(shuttle)]
pub use shuttle::sync::{RwLockReadGuard, RwLockWriteGuard};

/// Shuttle's lock with the interface of `parking_lot`.
#[cfg(shuttle)]
#[derive(Debug)]
pub struct RwLock<T>(shuttle::sync::RwLock<T>);

#[cfg(shuttle)]
impl<T> RwLock<T> {
    pub fn new(value: T) -> Self {
        Self(shuttle::sync::RwLock::new(value))
    }

    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().expect("the lock is not poisoned")
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write().expect("the lock is not poisoned")
    }

    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        self.0.try_read().ok()
    }

    pub fn try_write(&self) -> Option<RwLockWriteGuard<'_, T>> {
        self.0.try_write().ok()
    }

    pub fn try_write_for(&self, _: std::time::Duration) -> Option<RwLockWriteGuard<'_, T>> {
        self.try_write()
    }
}
