//! Translates `user` and `acl-pubsub-default`.

use ringhold_node::auth::ChannelDefault;
use ringhold_node::auth::file::AclFile;
use sha2::{Digest as _, Sha256};

use super::Translator;
use crate::redis_server::directives::Directive;

/// The rules that `CONFIG REWRITE` gives an unchanged default user, apart from its password.
const IMPLIED_RULES: [&str; 4] = ["on", "~*", "&*", "+@all"];
/// Those that only some releases add.
const OPTIONAL_RULES: [&str; 2] = ["sanitize-payload", "alldbs"];

impl Translator<'_> {
    pub(super) fn users(&mut self) -> anyhow::Result<()> {
        let channels = self.channel_default()?;
        let directives = Vec::from_iter(self.all("user"));
        if directives.iter().all(|directive| self.is_implied(directive)) {
            return Ok(());
        }
        let mut users = AclFile::default();
        let mut lines = Vec::new();
        for directive in &directives {
            let line = line_of(directive)?;
            users.add(&line, channels).map_err(|why| directive.error(&why))?;
            lines.push(line);
        }
        if directives.iter().all(|directive| directive.words()[0] != "default") {
            // An ACL file would turn the default user off.
            lines.push("user default on nopass role=admin".to_owned());
        } else if !users.admits_anyone() {
            // The line decides the password, as in Redis. Only a `nopass` yields to `requirepass`.
            self.flags.remove("requirepass");
            self.needs_login = true;
        }
        self.set("user-lines", lines.join("\n"));
        Ok(())
    }

    fn channel_default(&mut self) -> anyhow::Result<ChannelDefault> {
        match self.last("acl-pubsub-default") {
            Some(directive) if directive.has_word("allchannels") => {
                self.set("all-channels", "true");
                Ok(ChannelDefault::All)
            }
            Some(directive) if !directive.has_word("resetchannels") => {
                Err(directive.error("it takes allchannels or resetchannels"))
            }
            Some(_) | None => Ok(ChannelDefault::None),
        }
    }

    /// Returns whether a `user` line adds nothing to `requirepass`, or to its absence. Such a line
    /// is dropped, so that the node is protected and configured as it would be without it.
    fn is_implied(&self, directive: &Directive) -> bool {
        let mut words = directive.words();
        words.retain(|word| !OPTIONAL_RULES.contains(&word.as_str()));
        let [on, keys, channels, commands] = IMPLIED_RULES;
        let has_login = |login| words == ["default", on, login, keys, channels, commands];
        let password = self.flags.get("requirepass");
        let digest = password.map(|password| hashed('#', password.as_encoded_bytes()));
        has_login("nopass") || digest.as_deref().is_some_and(has_login)
    }
}

/// Returns the directive as a line of an ACL file, in which a password cannot be quoted.
fn line_of(directive: &Directive) -> anyhow::Result<String> {
    let mut words = vec!["user".to_owned()];
    for value in &directive.values {
        words.push(match value.as_encoded_bytes() {
            [b'>', password @ ..] => hashed('#', password),
            [b'<', password @ ..] => hashed('!', password),
            // Only a selector is several rules in one word.
            rule if rule.iter().any(u8::is_ascii_control)
                || rule.contains(&b' ') && !rule.starts_with(b"(") =>
            {
                return Err(directive.error("a name or a pattern has no spaces: remove them"));
            }
            _ => value.to_str().ok_or_else(|| directive.error("a rule must be UTF-8"))?.to_owned(),
        });
    }
    Ok(words.join(" "))
}

fn hashed(sign: char, password: &[u8]) -> String {
    format!("{sign}{}", hex::encode(Sha256::digest(password)))
}
