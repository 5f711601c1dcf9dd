//! The state of an HTTP connection.

use ringhold_wire::http::decode::Decoder;
use ringhold_wire::http::prefix_cache::RequestCache;

use crate::authorize::http::HttpAccess;

/// The state that is kept between the requests of an HTTP connection.
#[derive(Debug)]
pub(crate) struct HttpSession {
    /// Remembers how far the search for the end of the request head has got.
    pub(crate) decoder: Decoder,
    /// The last plain read. Most requests have the same form.
    pub(crate) repeat: RequestCache,
    /// Whether `100 Continue` was sent for the current request.
    pub(crate) is_continued: bool,
    pub(crate) access: HttpAccess,
    /// The generation of the users under which `repeat` was authorized.
    pub(crate) users_generation: u64,
}

impl HttpSession {
    pub(crate) fn new(access: HttpAccess) -> Self {
        let (decoder, repeat) = Default::default();
        Self { decoder, repeat, is_continued: false, access, users_generation: 0 }
    }
}
