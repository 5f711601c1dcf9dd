//! The `CLIENT TRACKING` options of a connection.

use super::Redirect;

/// The keys for which a client gets invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackingMode {
    AllReads,
    OptIn,
    OptOut,
    Broadcast,
}

/// The options of a connection that has tracking on.
#[derive(Clone, Copy, Debug)]
pub struct Tracking {
    pub mode: TrackingMode,
    pub is_no_loop: bool,
    pub redirect: Option<Redirect>,
    /// Whether `CLIENT CACHING` applies to the next command.
    pub is_caching_given: bool,
}

/// Returns the ID that invalidations are redirected to, 0 if they are not, or -1 without tracking.
pub fn redirect_id(tracking: Option<Tracking>) -> i64 {
    tracking
        .map_or(-1, |it| it.redirect.map_or(0, |to| to.target.id.try_into().unwrap_or(i64::MAX)))
}
