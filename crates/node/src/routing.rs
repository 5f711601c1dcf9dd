//! Commands whose keys are on other nodes: splitting, scatter-gather and merging of replies.

pub(crate) mod merge;
pub(crate) mod multi_step;
pub(crate) mod scatter;
pub(crate) mod split;
