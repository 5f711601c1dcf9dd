//! The state of an HTTP connection.

use ringhold_wire::http::decode::Decoder;
use ringhold_wire::http::prefix_cache::RequestCache;

/// The state that is kept between the requests of an HTTP connection.
#[derive(Debug, Default)]
pub(crate) struct HttpSession {
    /// Remembers how far the search for the end of the request head has got.
    pub(crate) decoder: Decoder,
    /// The last plain read. Most requests have the same form.
    pub(crate) repeat: RequestCache,
    /// Whether `100 Continue` was sent for the current request.
    pub(crate) is_continued: bool,
    /// Whether requests are already authorized, because they come from another member or from this
    /// process.
    pub(crate) is_trusted: bool,
}
