//! Authenticates HTTP requests, and authorizes those on keys.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_types::id::NamespaceId;
use ringhold_wire::http::decode::{Method, Refusal, Request};
use ringhold_wire::http::path::decode_name;
use ringhold_wire::resp::table::CommandId;
use subtle::ConstantTimeEq as _;

use crate::auth::{Denial, KeyAccess, LoginError, Permission, Target, User};
use crate::state::NodeState;

/// The reason why a request is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessError {
    /// `Host` is not a name of this node.
    ForeignHost,
    /// The request comes from another site's page.
    ForeignOrigin,
    /// The credentials are missing or wrong.
    Unauthorized,
    /// The client has sent too many wrong passwords.
    Throttled,
    /// The user may not use the key in this way.
    Forbidden,
    /// The command that does the same is disabled.
    Disabled,
    /// The request would write to a namespace that is being imported.
    Importing,
}

/// The request headers that access control checks.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "it holds a password")]
pub struct AccessFields<'a> {
    /// `Host`.
    pub host: Option<&'a [u8]>,
    /// `Origin`.
    pub origin: Option<&'a [u8]>,
    /// `Authorization`.
    pub authorization: Option<&'a [u8]>,
}

/// The authenticated sender of a request to the control plane.
#[derive(Clone, Debug)]
pub struct Principal {
    pub user: Arc<User>,
    /// The client's address.
    pub address: Arc<str>,
    /// Whether the request arrived on the admin listener.
    pub is_on_admin_listener: bool,
}

/// How the requests of an HTTP session are authorized.
#[derive(Debug)]
pub(crate) enum HttpAccess {
    /// They come from another member or from this process.
    Trusted,
    /// The control plane has authenticated them.
    Authenticated(Principal),
    /// Each has its own credentials.
    Client(HttpLogin),
}

/// The last valid credentials of a connection. Repeating them takes no lock and no hash, and is
/// exempt from the limit on failed logins.
pub struct HttpLogin {
    /// The client's address.
    pub address: Arc<str>,
    last: Option<Verified>,
    /// Whether a head has been checked before its body arrived.
    has_checked_head: bool,
}

struct Verified {
    authorization: Box<[u8]>,
    generation: u64,
    user: Arc<User>,
}

impl fmt::Debug for HttpLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpLogin").field("address", &self.address).finish_non_exhaustive()
    }
}

impl AccessError {
    /// Returns the error response.
    #[must_use]
    pub fn refusal(self) -> Refusal {
        let (status, code, detail) = match self {
            Self::ForeignHost => (
                403,
                "foreign-host",
                "host name not allowed: use an IP address, localhost or a name set with \
                 --server-name, or send a valid password",
            ),
            Self::ForeignOrigin => (403, "foreign-origin", "cross-origin requests are not allowed"),
            Self::Unauthorized => (
                401,
                "unauthorized",
                "missing or wrong password: send it as Authorization: Bearer, or with a user name \
                 as Authorization: Basic",
            ),
            Self::Throttled => (429, "too-many-logins", "too many failed logins: retry later"),
            Self::Disabled => (
                403,
                "command-disabled",
                "the Redis command that does the same is disabled: remove it from --disable-command",
            ),
            Self::Importing => (
                503,
                "importing",
                "the namespace is being imported, and is read only until `ringhold cutover`",
            ),
            Self::Forbidden => {
                (403, "forbidden", "the user may not do this with this key: ACL LOG shows why")
            }
        };
        Refusal { status, code, detail, used: Some(0), ..too_large() }
    }
}

impl HttpLogin {
    /// Creates the state of a new connection from `address`.
    #[must_use]
    pub fn new(address: &str) -> Self {
        Self { address: address.into(), last: None, has_checked_head: false }
    }

    /// Returns whether the client has sent valid credentials, or needs none.
    #[must_use]
    pub fn is_authenticated(&self, node: &NodeState) -> bool {
        self.last.is_some() || !node.users.is_login_required()
    }

    /// Returns the user of a request.
    ///
    /// # Errors
    ///
    /// Any [`AccessError`] but `Forbidden`, `Disabled` and `Importing`.
    pub fn authenticate(
        &mut self,
        fields: AccessFields<'_>,
        node: &NodeState,
    ) -> Result<&Arc<User>, AccessError> {
        let user = self.user_of(fields.authorization.unwrap_or_default(), node);
        // The host check stops DNS rebinding, and a foreign page does not know the password.
        if !user.is_ok_and(|user| user.passwords.is_some()) {
            check_host(fields.host, node)?;
        }
        check_origin(fields).and(user)
    }

    fn user_of(&mut self, field: &[u8], node: &NodeState) -> Result<&Arc<User>, AccessError> {
        let generation = node.users.generation();
        let same = self.last.take_if(|last| last.authorization.ct_eq(field).into());
        let verified = match same {
            Some(last) if last.generation == generation => last,
            Some(_) | None => {
                let user = match credentials(field, node) {
                    None => node.users.anonymous(),
                    Some((name, password)) if same.is_some() => node.users.verify(&name, &password),
                    Some((name, password)) => match node.log_in(&name, &password, &self.address) {
                        Err(LoginError::Throttled) => return Err(AccessError::Throttled),
                        outcome => outcome.ok(),
                    },
                };
                let user = user.ok_or(AccessError::Unauthorized)?;
                Verified { authorization: field.into(), generation, user }
            }
        };
        node.users.count_requests(&verified.user, 1);
        Ok(&self.last.insert(verified).user)
    }
}

impl HttpAccess {
    /// Checks the credentials of a connection's first request while its body is incomplete, so that
    /// the limits on unauthenticated connections do not end a valid upload.
    #[cold]
    pub(crate) fn on_head(&mut self, request: &Request<'_>, node: &NodeState) {
        if let (Self::Client(login), Some(field)) = (self, request.authorization)
            && !login.is_authenticated(node)
            && !std::mem::replace(&mut login.has_checked_head, true)
        {
            // The complete request reports a failure.
            login.user_of(field, node).ok();
        }
    }

    /// Decides on a key request.
    #[inline]
    pub(crate) fn authorize(
        &mut self,
        request: &Request<'_>,
        node: &NodeState,
    ) -> Result<(), AccessError> {
        self.check_sender(request, node)?;
        if is_held_by_import(request, node) {
            return Err(AccessError::Importing);
        }
        let is_refused = is_disabled(request.method, node) && !matches!(self, Self::Trusted);
        if is_refused { Err(AccessError::Disabled) } else { Ok(()) }
    }

    #[inline]
    fn check_sender(&mut self, request: &Request<'_>, node: &NodeState) -> Result<(), AccessError> {
        let Request { host, origin, authorization, .. } = *request;
        let fields = AccessFields { host, origin, authorization };
        match self {
            Self::Trusted => return Ok(()),
            Self::Client(_) if !node.users.is_enforced() => {
                return check_host(host, node).and_then(|()| check_origin(fields));
            }
            Self::Client(login) => login.authenticate(fields, node).map(|_| ())?,
            Self::Authenticated(Principal { user, .. }) => {
                *user = node.users.current(user).ok_or(AccessError::Unauthorized)?;
            }
        }
        let (user, address) = self.sender().ok_or(AccessError::Unauthorized)?;
        let verdict = user.check_request(request, node);
        verdict.map_err(|denial| {
            denial.record(user, "http", address, node);
            AccessError::Forbidden
        })
    }

    /// Returns whether the last request would also be allowed with any other key, given that it was
    /// a read in the default namespace.
    pub(crate) fn may_read_any_key(&self) -> bool {
        let (get, all) = (
            Permission::of(CommandId::Get, b""),
            Target::AllKeys(NamespaceId::DEFAULT, KeyAccess::Read),
        );
        self.sender().is_none_or(|(user, _)| user.check(get, all).is_ok())
    }

    /// Returns the name of the user of an authorized request, if it has one.
    pub(crate) fn user_name(&self, request: &Request<'_>, node: &NodeState) -> Option<Vec<u8>> {
        match self {
            Self::Trusted => None,
            Self::Authenticated(client) => Some(client.user.name().into()),
            // The last login may be that of a later request in the pipeline.
            Self::Client(_) => Some(credentials(request.authorization?, node)?.0),
        }
    }

    /// Returns the user and address of the last authenticated request.
    fn sender(&self) -> Option<(&User, &str)> {
        match self {
            Self::Trusted => None,
            Self::Authenticated(client) => Some((&client.user, &client.address)),
            Self::Client(login) => Some((&login.last.as_ref()?.user, &login.address)),
        }
    }
}

impl User {
    /// Checks a key request like the command that does the same.
    ///
    /// # Errors
    ///
    /// The reason for refusing it.
    pub fn check_request<'a>(
        &self,
        request: &'a Request<'_>,
        node: &NodeState,
    ) -> Result<(), Denial<'a>> {
        if self.restrictions.is_none() {
            return Ok(());
        }
        let namespace = namespace_of(request, node).unwrap_or(UNKNOWN_NAMESPACE);
        equivalents(request.method).iter().try_for_each(|&(id, access)| {
            self.check(Permission::of(id, b""), Target::Key(namespace, &request.key, access))
        })
    }
}

/// Returns the commands that do the same as a key request.
#[inline]
fn equivalents(method: Method) -> &'static [(CommandId, KeyAccess)] {
    match method {
        Method::Get | Method::Head => &[(CommandId::Get, KeyAccess::Read)],
        Method::Put => &[(CommandId::Set, KeyAccess::Write)],
        Method::Delete => &[(CommandId::Del, KeyAccess::Write)],
        Method::Incr => &[(CommandId::IncrBy, KeyAccess::ReadWrite)],
        Method::Touch => &[(CommandId::Expire, KeyAccess::Write)],
        Method::Append | Method::Prepend => &[(CommandId::Append, KeyAccess::Write)],
        Method::FillLease => {
            &[(CommandId::Get, KeyAccess::Read), (CommandId::Set, KeyAccess::Write)]
        }
    }
}

/// Returns whether `--disable-command` covers a key request.
#[inline]
#[must_use]
pub fn is_disabled(method: Method, node: &NodeState) -> bool {
    equivalents(method).iter().any(|(id, _)| node.disabled_commands.has(*id))
}

/// Returns whether a key request would write to a namespace that is being imported.
#[inline]
fn is_held_by_import(request: &Request<'_>, node: &NodeState) -> bool {
    !matches!(request.method, Method::Get | Method::Head)
        && node.users.imports.restricts(None)
        && namespace_of(request, node).is_some_and(|it| node.users.imports.protects(it))
}

/// Stands for a namespace that does not exist, but may by the time that the request executes.
pub const UNKNOWN_NAMESPACE: NamespaceId = NamespaceId(u16::MAX);

/// Returns the user name and password in an `Authorization` field: `Basic` (RFC 7617), `Bearer
/// PASSWORD` or `Bearer USER:PASSWORD`.
fn credentials(field: &[u8], node: &NodeState) -> Option<(Vec<u8>, Vec<u8>)> {
    // A proxy may pass on credentials of its own, which an open node ignores.
    if !node.users.is_enforced() {
        return None;
    }
    let (scheme, token) = split_at(field, b' ')?;
    let (token, default) = (token.trim_ascii(), DEFAULT_USER.as_bytes());
    if scheme.eq_ignore_ascii_case(b"basic") {
        let pair = STANDARD.decode(token).ok()?;
        let (name, password) = split_at(&pair, b':')?;
        return Some((if name.is_empty() { default } else { name }.into(), password.into()));
    }
    // A password of the default user may itself contain a colon.
    let is_password = || node.users.verify(default, token).is_some_and(|it| it.passwords.is_some());
    // The token of a deleted user must not pass as any password of an open default user.
    let is_name = |name: &[u8]| node.users.get(name).is_some() || node.users.is_default_open();
    let named = split_at(token, b':').filter(|(name, _)| is_name(name) && !is_password());
    let (name, password) = named.unwrap_or((default, token));
    scheme.eq_ignore_ascii_case(b"bearer").then(|| (name.into(), password.into()))
}

fn split_at(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|&byte| byte == separator)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

fn check_host(host: Option<&[u8]>, node: &NodeState) -> Result<(), AccessError> {
    if host.is_none_or(|host| is_allowed_host(host, node)) {
        Ok(())
    } else {
        Err(AccessError::ForeignHost)
    }
}

fn check_origin(AccessFields { host, origin, .. }: AccessFields<'_>) -> Result<(), AccessError> {
    if origin.is_none_or(|origin| is_same_origin(origin, host)) {
        Ok(())
    } else {
        Err(AccessError::ForeignOrigin)
    }
}

/// Returns whether the request is same-origin: `Origin` (RFC 6454, 7) has the same name and port as
/// `Host`.
fn is_same_origin(origin: &[u8], host: Option<&[u8]>) -> bool {
    let authority = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
    host.zip(authority).is_some_and(|(host, authority)| host.eq_ignore_ascii_case(authority))
}

/// Returns whether `Host` is an IP address, `localhost` or a configured name. Any other name could
/// be one that a malicious site has pointed at this machine (DNS rebinding).
fn is_allowed_host(host: &[u8], node: &NodeState) -> bool {
    let Ok(host) = std::str::from_utf8(host) else { return false };
    if let Some(literal) = host.strip_prefix('[') {
        return literal
            .split_once(']')
            .is_some_and(|(ip, _)| ip.parse::<std::net::Ipv6Addr>().is_ok());
    }
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<std::net::Ipv4Addr>().is_ok()
        || node.server_names.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// Returns the ID of the request's namespace, or `None` if the namespace does not exist.
#[must_use]
pub fn namespace_of(request: &Request<'_>, node: &NodeState) -> Option<NamespaceId> {
    request
        .namespace_name
        .map_or(Some(request.namespace), |name| node.namespaces.id_of(&decode_name(name)))
}

/// Returns the error for a body over the value size limit. The connection closes because the body
/// is not read.
#[must_use]
pub(crate) fn too_large() -> Refusal {
    Refusal {
        status: 413,
        code: "value-too-large",
        detail: "the value exceeds this node's size limit (--max-value) or does not fit in its \
             namespace's quota",
        is_head: false,
        allow: None,
        used: None,
        is_for_control: false,
    }
}
