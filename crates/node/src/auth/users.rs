//! The users that a node knows, and the check of their passwords.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};

use ringhold_cluster::map::Map;
use ringhold_cluster::map::users::UserTable;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_types::id::NamespaceId;

use super::AccessHost;
use super::denials::Denials;
use super::file::AclFile;
use super::imports::ImportGuard;
use super::passwords::{PasswordDigest, Passwords, digest_of};
use super::peers::PeerProof;
use super::rules::{ChannelDefault, User};
use super::throttle::Throttle;
use crate::namespaces::Namespaces;
use crate::telemetry::lock;

/// The user of clients that do not log in while that is optional. No other user can have this name,
/// because of its colon.
const ANONYMOUS_USER: &str = "default:anonymous";

/// The contents of a node's own files. They take precedence over the cluster map, so they protect
/// the node before it has joined, and let an operator back in.
#[derive(Clone, Debug, Default)]
pub struct LocalUsers {
    /// The passwords of the default user.
    pub passwords: Option<Passwords>,
    /// Whether they come from no file, so that `CONFIG SET` may replace them.
    pub is_password_given: bool,
    /// Whole users.
    pub file: Option<AclFile>,
    /// Whether a client that does not log in keeps the permissions that it has without the files.
    pub is_login_optional: bool,
    pub channel_default: ChannelDefault,
}

/// The reason why a login failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginError {
    /// The user is unknown or disabled, or the password is wrong.
    Wrong,
    /// The address has guessed too often, so the password was not checked.
    Throttled,
}

/// The users of a node.
#[derive(Debug)]
pub struct Users {
    /// Locked before `table`, and held throughout a rebuild.
    sources: Mutex<Sources>,
    table: Mutex<Arc<Table>>,
    generation: AtomicU64,
    is_login_required: AtomicBool,
    is_enforced: AtomicBool,
    is_awaiting_map: AtomicBool,
    anonymous_request_count: AtomicU64,
    pub(crate) throttle: Mutex<Throttle>,
    /// Whether administration is confined to a listener of its own.
    pub has_admin_listener: bool,
    /// Set by the I/O layer at startup.
    pub peer_proof: PeerProof,
    /// The imports, whose namespaces are read-only for all users.
    pub imports: ImportGuard,
    /// The refused logins and requests.
    pub(crate) denials: Denials,
    /// Set by the I/O layer at startup.
    pub host: OnceLock<Box<dyn AccessHost>>,
}

pub(crate) type Table = BTreeMap<Arc<str>, Arc<User>>;

#[derive(Debug, Default)]
struct Sources {
    local: LocalUsers,
    stored: Arc<UserTable>,
    /// The users of `stored`. They are parsed again only if their rules change.
    parsed: BTreeMap<Arc<str>, User>,
    namespaces: Vec<NamespaceId>,
}

impl Default for Users {
    fn default() -> Self {
        Self::new(LocalUsers::default())
    }
}

impl Users {
    /// Creates the users of a node that has no map yet.
    #[must_use]
    pub fn new(local: LocalUsers) -> Self {
        let users = Self {
            sources: Mutex::default(),
            table: Mutex::default(),
            generation: AtomicU64::new(0),
            is_login_required: AtomicBool::new(true),
            is_enforced: AtomicBool::new(true),
            is_awaiting_map: AtomicBool::new(false),
            anonymous_request_count: AtomicU64::new(0),
            throttle: Mutex::default(),
            has_admin_listener: false,
            peer_proof: PeerProof::default(),
            imports: ImportGuard::default(),
            denials: Denials::default(),
            host: OnceLock::new(),
        };
        users.change_local(&Namespaces::default(), |known| *known = local);
        users
    }

    /// Returns the contents of the node's files.
    #[must_use]
    pub fn local(&self) -> LocalUsers {
        lock(&self.sources).local.clone()
    }

    /// Replaces the contents of a file.
    pub fn change_local(&self, namespaces: &Namespaces, change: impl FnOnce(&mut LocalUsers)) {
        let mut sources = lock(&self.sources);
        change(&mut sources.local);
        self.rebuild(&sources, namespaces);
    }

    /// Adopts the users and imports of `map`, which `namespaces` must already follow.
    pub fn follow(&self, map: &Map, namespaces: &Namespaces) {
        let sources = &mut *lock(&self.sources);
        let ids: Vec<_> = map.namespaces().map(|(id, _)| id).collect();
        let has_new_imports = self.imports.follow(map.imports());
        if !has_new_imports && sources.stored == map.users && sources.namespaces == ids {
            return self.is_awaiting_map.store(false, Release);
        }
        sources
            .parsed
            .retain(|name, _| sources.stored.rules.get(name) == map.users.rules.get(name));
        for (name, rules) in &map.users.rules {
            sources
                .parsed
                .entry(Arc::clone(name))
                .or_insert_with(|| User::from_stored(name, rules));
        }
        (sources.stored, sources.namespaces) = (Arc::clone(&map.users), ids);
        self.rebuild(sources, namespaces);
        self.is_awaiting_map.store(false, Release);
    }

    /// Makes requests wait for the first map, because the cluster may store users. Layouts rely on
    /// this too: without a map, a write to a `single` namespace would be split by slot.
    pub fn await_map(&self) {
        self.is_awaiting_map.store(true, Release);
    }

    /// Returns whether the stored users are still unknown.
    #[inline]
    #[must_use]
    pub fn is_awaiting_map(&self) -> bool {
        self.is_awaiting_map.load(Acquire)
    }

    fn rebuild(&self, Sources { local, parsed, .. }: &Sources, namespaces: &Namespaces) {
        let (before, generation) = (self.table(), self.generation() + 1);
        let default = local.default_user(parsed.get(DEFAULT_USER));
        let anonymous =
            local.anonymous_user(parsed.get(DEFAULT_USER)).filter(|_| !default.is_open());
        let is_login_required = !default.is_open() && anonymous.is_none();
        let in_file = local.file.iter().flat_map(|file| file.0.values());
        let mut table = Table::new();
        for user in parsed.values().chain(in_file).chain([&default]).chain(&anonymous) {
            let earlier = before.get(&user.name).filter(|it| it.is_enabled && user.is_enabled);
            let user = User { since: earlier.map_or(generation, |it| it.since), ..user.clone() };
            table.insert(Arc::clone(&user.name), Arc::new(user.resolve(namespaces)));
        }
        let is_restricted = table.len() > 1 || table[DEFAULT_USER].restrictions.is_some();
        *lock(&self.table) = Arc::new(table);
        self.is_login_required.store(is_login_required, Relaxed);
        self.is_enforced.store(!default.is_open() || is_restricted, Relaxed);
        self.generation.store(generation, Release);
    }

    /// Returns a number that starts at 1 and grows with each change. Read it before the users.
    #[inline]
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    pub(crate) fn table(&self) -> Arc<Table> {
        Arc::clone(&lock(&self.table))
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        lock(&self.table).get(str::from_utf8(name).ok()?).cloned()
    }

    /// Returns the current state of a user, unless that user has been deleted or disabled since.
    #[must_use]
    pub fn current(&self, user: &User) -> Option<Arc<User>> {
        self.get(user.name.as_bytes()).filter(|it| it.since == user.since)
    }

    /// Returns the user of a client that has not logged in, if there is one.
    pub(crate) fn anonymous(&self) -> Option<Arc<User>> {
        let table = lock(&self.table);
        table
            .get(DEFAULT_USER)
            .filter(|it| it.is_open())
            .or_else(|| table.get(ANONYMOUS_USER))
            .cloned()
    }

    /// Returns whether the default user needs no password.
    pub(crate) fn is_default_open(&self) -> bool {
        self.get(DEFAULT_USER.as_bytes()).is_some_and(|user| user.is_open())
    }

    /// Counts `count` requests of `user` if they will be refused once logging in is required.
    #[inline]
    pub(crate) fn count_requests(&self, user: &User, count: usize) {
        if user.is_anonymous() {
            self.anonymous_request_count.fetch_add(count as u64, Relaxed);
        }
    }

    /// Returns the number of requests that were served only because logging in is optional.
    #[must_use]
    pub fn anonymous_request_count(&self) -> u64 {
        self.anonymous_request_count.load(Relaxed)
    }

    /// Returns whether clients must authenticate.
    #[must_use]
    pub fn is_login_required(&self) -> bool {
        self.is_login_required.load(Relaxed)
    }

    /// Returns whether it matters who a client is.
    #[inline]
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        self.is_enforced.load(Relaxed)
    }

    /// Returns the number of refusals for each reason.
    pub fn denial_counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.denials.counts()
    }

    /// Returns the user if the password is right, regardless of earlier failures.
    pub(crate) fn verify(&self, name: &[u8], password: &[u8]) -> Option<Arc<User>> {
        let digest = digest_of(password);
        self.get(name).filter(|user| user.accepts(&digest))
    }
}

impl LocalUsers {
    /// Returns the default user as long as nothing has been stored for it.
    pub(crate) fn initial_default_user(&self) -> User {
        let login = match (&self.passwords, &self.file) {
            (None, None) => "on nopass",
            (None, Some(_)) => "off",
            (Some(_), _) => "on",
        };
        User::from_stored(DEFAULT_USER, &format!("{login} role=admin"))
    }

    /// Returns the default user as it is without the files, if that admits anyone.
    fn anonymous_user(&self, stored: Option<&User>) -> Option<User> {
        let user = stored.cloned().unwrap_or_else(|| Self::default().initial_default_user());
        (self.is_login_optional && user.is_open())
            .then(|| User { name: ANONYMOUS_USER.into(), ..user })
    }

    fn default_user(&self, stored: Option<&User>) -> User {
        let in_file = self.file.as_ref().and_then(|file| file.0.get(DEFAULT_USER));
        let mut user = in_file.or(stored).cloned().unwrap_or_else(|| self.initial_default_user());
        if self.passwords.is_some() {
            user.passwords.clone_from(&self.passwords);
        } else if self.file.is_some() && in_file.is_none() {
            // A node with a file may listen on public addresses, so only that file can open it.
            user.passwords.get_or_insert_default();
        }
        user
    }
}

impl User {
    /// Returns whether this is the user of clients that do not log in while that is optional.
    #[inline]
    pub(crate) fn is_anonymous(&self) -> bool {
        &*self.name == ANONYMOUS_USER
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_enabled && self.passwords.is_none()
    }

    pub(crate) fn accepts(&self, digest: &PasswordDigest) -> bool {
        self.is_enabled && self.passwords.as_ref().is_none_or(|known| known.accept(digest))
    }
}
