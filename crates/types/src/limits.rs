//! Limits shared by several crates.

/// Maximum key length in bytes, because the store encodes it as a `u16`. Longer keys are rejected
/// (`KeyTooLong`, HTTP 413).
pub const KEY_LEN_MAX: usize = 65_535;

/// Maximum number of namespaces, including the sixteen RESP databases. Each needs a 512 KiB
/// directory. Creating another is rejected (HTTP 409).
pub const NAMESPACES_MAX: usize = 64;

/// Number of RESP databases. These are namespaces 0 to 15, which always exist.
pub const DATABASES: u16 = 16;

/// Upper bound on the configurable maximum value length (`--max-value`), in bytes.
pub const VALUE_LEN_CEILING: usize = 512 * 1024 * 1024;

/// Default maximum value length in bytes, unless an eighth of the memory limit is less.
pub const VALUE_LEN_DEFAULT: usize = 8 * 1024 * 1024;

/// Maximum number of nodes in a cluster, including drained and dead nodes that still own slots.
/// Further nodes are rejected. A node index is a `u16`, and placement was measured with up to 1000
/// nodes.
pub const NODES_MAX: usize = 1024;

/// Maximum number of dead nodes without data that a cluster keeps in its map. Beyond that, a
/// joining node causes the oldest to be removed.
pub const NODES_DEAD_MAX: usize = 64;

/// Maximum configurable number of replicas per slot, including the primary.
pub const REPLICAS_MAX: u8 = 8;

/// Maximum length of a node name in bytes, enough for a host name (253). Longer and empty names are
/// rejected.
pub const NODE_NAME_LEN_MAX: usize = 255;

/// Maximum length of a zone name, in bytes. Longer names are rejected.
pub const ZONE_LEN_MAX: usize = 64;

const _: () = assert!(VALUE_LEN_DEFAULT <= VALUE_LEN_CEILING, "the default is within the ceiling");
const _: () =
    assert!((DATABASES as usize) < NAMESPACES_MAX, "the databases fit in the namespace limit");
