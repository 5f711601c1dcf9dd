//! The source of a script, its digest, and the flags of its shebang line.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use ringhold_request::error::Failure;
use sha1::{Digest as _, Sha1};

use super::key_analysis;

/// Maximum length of a script, in bytes.
const SOURCE_LEN_MAX: usize = 1 << 20;
/// Maximum length of a shebang line, in bytes.
pub(super) const SHEBANG_LEN_MAX: usize = 1024;

/// The SHA-1 digest that names a script, as lowercase hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest(pub [u8; 40]);

impl Digest {
    pub fn of(bytes: &[u8]) -> Self {
        let sum = Sha1::digest(bytes);
        Self(std::array::from_fn(|idx| {
            b"0123456789abcdef"[usize::from(sum[idx / 2] >> (4 - idx % 2 * 4) & 15)]
        }))
    }

    /// Reads a digest in either case. The digits are not checked: invalid ones match no script.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut digits: [u8; 40] = text.try_into().ok()?;
        digits.make_ascii_lowercase();
        Some(Self(digits))
    }
}

/// The flags of a shebang line that have an effect.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct Shebang {
    pub is_no_writes: bool,
    pub is_no_cluster: bool,
    pub allows_oom: bool,
}

/// What a source is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    #[default]
    Script,
    Library,
}

impl Kind {
    /// Returns the name that error messages give the code.
    pub(super) fn chunk_name(self) -> &'static str {
        match self {
            Self::Script => "user_script",
            Self::Library => "user_function",
        }
    }
}

/// A script or a library, shared by its node and the engines that have compiled it.
pub struct Script {
    pub(super) kind: Kind,
    pub digest: Digest,
    pub source: Box<[u8]>,
    pub shebang: Option<Shebang>,
    /// Whether the source proves that the script touches only its declared keys.
    pub keeps_to_keys: bool,
    pub may_publish: bool,
    /// The host's note on where the script last ran, or 0.
    pub slot_hint: AtomicU32,
    shebang_len: usize,
    /// Whether the cache holds this instance. Engines check this instead of locking the cache.
    pub(super) is_cached: AtomicBool,
    /// Whether the script has run since the cache last considered evicting it.
    pub(super) is_used: AtomicBool,
}

impl Script {
    /// Returns whether `source` names `PUBLISH` or `SPUBLISH`.
    pub fn mentions_publish(source: &[u8]) -> bool {
        source
            .windows(7)
            .any(|word| word[0] | 0x20 == b'p' && word.eq_ignore_ascii_case(b"publish"))
    }

    /// Checks the length and the shebang line of `source`, but does not compile it.
    ///
    /// # Errors
    ///
    /// The error reply if the source is too long or its `#!` line is invalid.
    pub fn new(source: &[u8]) -> Result<Self, Failure> {
        if source.len() > SOURCE_LEN_MAX {
            return Err(Failure::limit_text(
                "ERR the script exceeds 1 MiB: pass its data as arguments",
            ));
        }
        let (mut shebang, mut shebang_len) = (None, 0);
        if source.starts_with(b"#!") {
            let end = source.iter().take(SHEBANG_LEN_MAX).position(|&byte| byte == b'\n');
            shebang_len = end.ok_or(Failure::text("ERR Invalid script shebang"))?;
            let line = String::from_utf8_lossy(&source[2..shebang_len]);
            shebang = Some(parse_shebang(&line).map_err(Failure::owned)?);
        }
        let keeps_to_keys = key_analysis::keeps_to_keys(&source[shebang_len..]);
        Ok(Self { shebang, keeps_to_keys, ..Self::of_kind(Kind::Script, source, shebang_len) })
    }

    pub(super) fn of_kind(kind: Kind, source: &[u8], shebang_len: usize) -> Self {
        Self {
            kind,
            digest: Digest::of(source),
            source: source.into(),
            shebang: None,
            may_publish: Self::mentions_publish(source),
            keeps_to_keys: false,
            slot_hint: AtomicU32::new(0),
            shebang_len,
            is_cached: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
        }
    }

    /// Returns the Lua code. The shebang's line break stays, so that line numbers are right.
    pub(super) fn code(&self) -> &[u8] {
        &self.source[self.shebang_len..]
    }

    pub(super) fn mark_used(&self) {
        // Reading first keeps the cache line shared between workers.
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Script({})", self.digest.0.escape_ascii())
    }
}

fn parse_shebang(line: &str) -> Result<Shebang, String> {
    let (mut words, mut shebang) = (line.split_ascii_whitespace(), Shebang::default());
    let engine = words.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Could not find scripting engine '{engine}'"));
    }
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {word}"));
        };
        for flag in flags.split_terminator(',') {
            match flag {
                "no-writes" => shebang.is_no_writes = true,
                "no-cluster" => shebang.is_no_cluster = true,
                "allow-oom" => shebang.allows_oom = true,
                // The last is a hint for Upstash, which the scripts of its libraries have.
                "allow-stale" | "allow-cross-slot-keys" | "allow-key-locking" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok(shebang)
}
