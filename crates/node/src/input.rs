//! x

pub(crate) mod footprint;
