//! A user, and the rules that describe one. The syntax is that of Redis's `ACL SETUSER`, with
//! Valkey's `db=` and with `ns=`, `bind=` and `role=`.

use std::fmt;
use std::sync::Arc;

use ringhold_cluster::map::users::{RULES_LEN_MAX, USER_NAME_LEN_MAX};
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;

use super::command_set::CommandSet;
use super::passwords::{PASSWORDS_MAX, Passwords, digest_of, hex32};
use super::permissions::KeyAccess;
use crate::namespaces::{Namespaces, is_valid_name};

/// Maximum length of a key or channel pattern, in bytes.
const PATTERN_LEN_MAX: usize = 512;
/// Maximum number of rules in one command or line. Stored rules, at three bytes each, stay below.
const RULES_MAX: usize = RULES_LEN_MAX / 2;
const SYNTAX: &str = "Syntax error";

/// The built-in roles, each with the rules that it stands for.
const ROLES: [(&str, &str); 6] = [
    ("admin", "~* &* +@all"),
    ("backup", "%R~* -@all +manage|backup +info +ping +dbsize +save +bgsave +lastsave"),
    ("restore", "~* -@all +manage|restore +info +ping +dbsize +scan +function|restore"),
    ("read-write", "~* &* +@all -@admin -flushall -script|flush -function|flush +role"),
    (
        "read-only",
        "~* -@all +@read +@connection +@transaction +cluster +asking +readonly +readwrite \
         +eval_ro +evalsha_ro +fcall_ro +script|exists +script|load +acl|whoami +info +time \
         -@admin +role",
    ),
    (
        "metrics",
        "-@all +info +ping +client|setinfo +client|setname +config|get +latency|histogram \
         +latency|latest +slowlog|len +acl|whoami",
    ),
];

type RuleResult = Result<(), &'static str>;

/// A user's credentials and permissions.
#[derive(Clone, Debug)]
pub struct User {
    pub(crate) name: Arc<str>,
    pub(crate) is_enabled: bool,
    /// `None` accepts any password.
    pub(crate) passwords: Option<Passwords>,
    /// A request needs one selector that allows all of it. The first is the root selector.
    pub(crate) selectors: Vec<Selector>,
    /// The only namespace that the user may use, which takes the place of database 0.
    pub(crate) bound: Option<NamespaceName>,
    /// The generation since which the user has existed and been enabled.
    pub(crate) since: u64,
    /// The rules without the passwords, or `None` if they allow everything. See [`User::resolve`].
    pub(crate) restrictions: Option<Arc<str>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Selector {
    pub(crate) commands: CommandSet,
    pub(crate) keys: Vec<(KeyAccess, String)>,
    pub(crate) channels: Vec<String>,
    /// `None` allows all.
    pub(crate) namespaces: Option<Vec<NamespaceName>>,
}

/// A namespace in a rule, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamespaceName {
    pub(crate) name: String,
    pub(crate) id: Option<NamespaceId>,
}

/// The channels of a user who is new or has been reset: `acl-pubsub-default`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChannelDefault {
    #[default]
    None,
    All,
}

impl ChannelDefault {
    /// Returns the rule that has this effect.
    pub(crate) const fn rule(self) -> &'static str {
        match self {
            Self::None => "resetchannels",
            Self::All => "allchannels",
        }
    }
}

/// An invalid rule or user name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RuleError(String);

impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl RuleError {
    /// Names rule `idx` by its position unless it is a command, because it may be a password.
    fn at(idx: usize, rule: &[u8], reason: &str) -> Self {
        let is_name = |byte: &u8| byte.is_ascii_lowercase() || b"@|-_".contains(byte);
        Self(match rule {
            [b'+' | b'-', name @ ..] if name.len() < 32 && name.iter().all(is_name) => {
                format!("modifier '{}': {reason}", rule.escape_ascii())
            }
            _ => format!("modifier {}: {reason}", idx + 1),
        })
    }
}

/// Checks a user name. A colon would be ambiguous in HTTP credentials.
pub(crate) fn parse_name(name: &[u8]) -> Result<&str, RuleError> {
    let is_valid = (1..=USER_NAME_LEN_MAX).contains(&name.len())
        && name.iter().all(|byte| byte.is_ascii_graphic() && !b":>".contains(byte));
    str::from_utf8(name).ok().filter(|_| is_valid).ok_or_else(|| {
        RuleError(format!(
            "user name: use 1 to {USER_NAME_LEN_MAX} printable ASCII characters other than space, \
             ':' and '>'"
        ))
    })
}

impl User {
    /// Creates a user who is disabled and may do nothing.
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            is_enabled: false,
            passwords: Some(Passwords::default()),
            selectors: vec![Selector::default()],
            bound: None,
            since: 0,
            restrictions: Some(Arc::default()),
        }
    }

    /// Like [`Self::new`], for a user whom an operator defines.
    pub(crate) fn initial(name: &str, channels: ChannelDefault) -> Self {
        let mut user = Self::new(name);
        user.selectors[0] = Selector::initial(channels);
        user
    }

    /// Parses rules that a node has written. Those of a newer release may be unknown here, and the
    /// user may then do nothing.
    pub(crate) fn from_stored(name: &str, rules: &str) -> Self {
        let user = Self::new(name)
            .with(rules.split_ascii_whitespace().map(str::as_bytes), ChannelDefault::None);
        user.unwrap_or_else(|_| Self::new(name))
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Applies rules in order. A selector may be one rule or be spread over several.
    pub(crate) fn with<'a>(
        mut self,
        rules: impl Iterator<Item = &'a [u8]>,
        channels: ChannelDefault,
    ) -> Result<Self, RuleError> {
        let too_long = || RuleError(format!("rules: they exceed {RULES_LEN_MAX} bytes"));
        let (mut open, mut len) = (None, 0);
        for (idx, rule) in rules.enumerate() {
            len += rule.len();
            if idx >= RULES_MAX || len > 2 * RULES_LEN_MAX {
                return Err(too_long());
            }
            let result = match (open.take(), rule) {
                (Some(selector), rest) => self.extend_selector(selector, rest),
                (None, [b'(', rest @ ..]) => {
                    self.extend_selector(Selector::initial(channels), rest)
                }
                (None, _) => self.apply(rule, channels).map(|()| None),
            };
            open = result.map_err(|reason| RuleError::at(idx, rule, reason))?;
        }
        if open.is_some() {
            return Err(RuleError("selector: Unmatched parenthesis".to_owned()));
        }
        if self.rules().len() > RULES_LEN_MAX { Err(too_long()) } else { Ok(self) }
    }

    /// Returns the selector if `rules` does not close it.
    fn extend_selector(
        &mut self,
        mut selector: Selector,
        rules: &[u8],
    ) -> Result<Option<Selector>, &'static str> {
        let rules = str::from_utf8(rules).map_err(|_| SYNTAX)?;
        for rule in rules.strip_suffix(')').unwrap_or(rules).split_ascii_whitespace() {
            if rule.ends_with(')') {
                return Err("Write a parenthesis at the end of a pattern as [)]");
            }
            selector.apply(rule)?;
        }
        if !rules.ends_with(')') {
            return Ok(Some(selector));
        }
        self.selectors.push(selector);
        Ok(None)
    }

    fn apply(&mut self, rule: &[u8], channels: ChannelDefault) -> RuleResult {
        if let [sign @ (b'>' | b'<' | b'#' | b'!'), rest @ ..] = rule {
            return self.change_password(*sign, rest);
        }
        let rule = str::from_utf8(rule).map_err(|_| "A pattern must be UTF-8")?;
        match rule.to_ascii_lowercase().as_str() {
            "on" => self.is_enabled = true,
            "off" => self.is_enabled = false,
            "nopass" => self.passwords = None,
            "resetpass" => self.passwords = Some(Passwords::default()),
            "reset" => *self = Self::initial(&self.name, channels),
            "clearselectors" => self.selectors.truncate(1),
            "unbind" => self.bound = None,
            "" | "sanitize-payload" | "skip-sanitize-payload" => {}
            other => match other.strip_prefix("bind=") {
                Some(name) => self.bound = Some(NamespaceName::parse(name)?),
                None => self.selectors[0].apply(rule)?,
            },
        }
        Ok(())
    }

    fn change_password(&mut self, sign: u8, text: &[u8]) -> RuleResult {
        let digest = match sign {
            b'>' | b'<' => Some(digest_of(text)),
            _ => str::from_utf8(text).ok().and_then(hex32),
        };
        let digest = digest.ok_or("The password hash must be exactly 64 hexadecimal digits")?;
        let digests = &mut self.passwords.get_or_insert_default().digests;
        match (sign, digests.contains(&digest)) {
            (b'<' | b'!', true) => digests.retain(|known| *known != digest),
            (b'<' | b'!', false) => return Err("The user does not have this password"),
            (_, true) => {}
            _ if digests.len() == PASSWORDS_MAX => return Err("A user has at most 64 passwords"),
            _ => digests.push(digest),
        }
        Ok(())
    }

    /// Returns the rules that recreate this user.
    pub(crate) fn rules(&self) -> String {
        let mut words = vec![if self.is_enabled { "on" } else { "off" }.to_owned()];
        match &self.passwords {
            Some(passwords) => words.extend(passwords.hex_digests().map(|hex| format!("#{hex}"))),
            None => words.push("nopass".to_owned()),
        }
        words.push(self.permission_rules());
        words.join(" ")
    }

    fn permission_rules(&self) -> String {
        let mut words = Vec::from_iter(self.bound.iter().map(|it| format!("bind={}", it.name)));
        words.push(self.selectors[0].rules());
        words.extend(self.selectors[1..].iter().map(|it| format!("({})", it.rules())));
        words.join(" ")
    }

    /// Prepares the user for checks. Must be repeated when the rules or the namespaces change.
    pub(crate) fn resolve(mut self, namespaces: &Namespaces) -> Self {
        let listed = self.selectors.iter_mut().flat_map(|it| it.namespaces.iter_mut().flatten());
        listed.chain(&mut self.bound).for_each(|it| it.id = namespaces.id_of(&it.name));
        let root = &self.selectors[0];
        let is_unrestricted = root.commands.is_full()
            && root.has_all_keys(KeyAccess::ReadWrite)
            && root.channels == ["*"]
            && root.namespaces.is_none()
            && self.bound.is_none();
        self.restrictions = (!is_unrestricted).then(|| self.permission_rules().into());
        self
    }
}

impl Selector {
    fn initial(channels: ChannelDefault) -> Self {
        match channels {
            ChannelDefault::None => Self::default(),
            ChannelDefault::All => Self { channels: vec!["*".to_owned()], ..Self::default() },
        }
    }

    fn apply(&mut self, rule: &str) -> RuleResult {
        let lowercase = rule.to_ascii_lowercase();
        match (rule.split_at_checked(1), lowercase.as_str()) {
            (Some(("+" | "-", _)), rule) => self.commands.apply(rule)?,
            (Some(("~", pattern)), _) => self.add_keys(KeyAccess::ReadWrite, pattern)?,
            (Some(("%", rest)), _) => {
                let (letters, pattern) = rest.split_once('~').ok_or(SYNTAX)?;
                self.add_keys(KeyAccess::parse(letters).ok_or(SYNTAX)?, pattern)?;
            }
            (Some(("&", pattern)), _) => self.add_channels(pattern)?,
            (_, "allcommands") => self.apply("+@all")?,
            (_, "nocommands") => self.apply("-@all")?,
            (_, "allkeys") => self.apply("~*")?,
            (_, "resetkeys") => self.keys.clear(),
            (_, "allchannels") => self.apply("&*")?,
            (_, "resetchannels") => self.channels.clear(),
            (_, "alldbs") => self.namespaces = None,
            (_, "resetdbs") => self.namespaces = Some(Vec::new()),
            (_, rule) => self.assign(rule.split_once('=').ok_or(SYNTAX)?)?,
        }
        Ok(())
    }

    fn assign(&mut self, (name, value): (&str, &str)) -> RuleResult {
        let parse = match name {
            "ns" => NamespaceName::parse,
            "db" => NamespaceName::of_database,
            "role" => {
                let role = ROLES.iter().find(|(role, _)| *role == value);
                let (_, rules) = role.ok_or(
                    "The roles are admin, read-write, read-only, metrics, backup and restore",
                )?;
                // A role must not widen the patterns that the user already has.
                let (has_keys, has_channels) = (!self.keys.is_empty(), !self.channels.is_empty());
                let widens =
                    |rule: &str| has_keys && rule.ends_with("~*") || has_channels && rule == "&*";
                let mut rules = rules.split(' ').filter(|rule| !widens(rule));
                return rules.try_for_each(|rule| self.apply(rule));
            }
            _ => return Err(SYNTAX),
        };
        self.namespaces = Some(value.split(',').map(parse).collect::<Result<_, _>>()?);
        Ok(())
    }

    fn add_keys(&mut self, access: KeyAccess, pattern: &str) -> RuleResult {
        check_pattern(pattern)?;
        if pattern != "*" && self.has_all_keys(access) {
            return Err("The user already has all keys: put 'resetkeys' before the pattern");
        }
        self.keys.retain(|(known, _)| pattern != "*" || !access.covers(*known));
        match self.keys.iter_mut().find(|(_, known)| known == pattern) {
            Some((known, _)) if *known == access => {}
            Some(_) if pattern == "*" => self.keys = vec![(KeyAccess::ReadWrite, "*".to_owned())],
            Some((known, _)) => *known = KeyAccess::ReadWrite,
            None => self.keys.push((access, pattern.to_owned())),
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &str) -> RuleResult {
        check_pattern(pattern)?;
        if pattern != "*" && self.channels == ["*"] {
            return Err(
                "The user already has all channels: put 'resetchannels' before the pattern",
            );
        }
        self.channels.retain(|known| pattern != "*" && known != pattern);
        self.channels.push(pattern.to_owned());
        Ok(())
    }

    /// Returns the rules by the names that `ACL GETUSER` gives them.
    pub(crate) fn fields(&self) -> [(&'static str, String); 4] {
        let keys = self.keys.iter().map(|(access, it)| format!("{}~{it}", access.prefix()));
        let channels = self.channels.iter().map(|pattern| format!("&{pattern}"));
        let namespaces = match self.namespaces.as_deref() {
            None => "alldbs".to_owned(),
            Some([]) => "resetdbs".to_owned(),
            Some(all) => format!("ns={}", Vec::from_iter(all.iter().map(|it| &*it.name)).join(",")),
        };
        [
            ("commands", self.commands.rules()),
            ("keys", Vec::from_iter(keys).join(" ")),
            ("channels", Vec::from_iter(channels).join(" ")),
            ("databases", namespaces),
        ]
    }

    fn rules(&self) -> String {
        let [commands, keys, channels, namespaces] = self.fields().map(|(_, rules)| rules);
        let reset = if channels == "&*" { "" } else { "resetchannels" };
        let parts = [&keys, reset, &channels, &namespaces, &commands].into_iter();
        Vec::from_iter(parts.filter(|part| !matches!(*part, "" | "alldbs"))).join(" ")
    }
}

impl NamespaceName {
    fn parse(name: &str) -> Result<Self, &'static str> {
        let valid = is_valid_name(name).then(|| Self { name: name.to_owned(), id: None });
        valid.ok_or("A namespace name has 1 to 64 characters from a-z, 0-9, -, _ and .")
    }

    fn of_database(number: &str) -> Result<Self, &'static str> {
        match number.parse() {
            Ok(0) => Self::parse("default"),
            Ok(number @ 1..DATABASES) => Self::parse(&format!("db{number}")),
            Ok(_) | Err(_) => Err("A database is a number from 0 to 15"),
        }
    }
}

fn check_pattern(pattern: &str) -> RuleResult {
    let is_invalid = pattern.len() > PATTERN_LEN_MAX
        || pattern.contains(|it: char| it == ' ' || it.is_control());
    if is_invalid {
        Err("A pattern has at most 512 bytes, and no spaces or control characters")
    } else {
        Ok(())
    }
}
