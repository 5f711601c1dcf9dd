//! The function libraries that a source has had. Any others in Ringhold belong to other
//! applications, and a flush of the source leaves them.

use std::collections::BTreeSet;

use ringhold_wire::rdb::{self, RdbError};
use ringhold_wire::resp::inline::split_args;

/// Far more than a node stores.
const LIMITS: rdb::Limits = rdb::Limits { expanded_len_max: 64 << 20, items_max: 1 << 20 };

#[derive(Debug, Default)]
pub(super) struct Libraries {
    names: BTreeSet<Vec<u8>>,
}

impl Libraries {
    pub(super) fn add(&mut self, code: &[u8]) {
        self.names.extend(name_of(code));
    }

    /// Follows a `FUNCTION DELETE`, `FLUSH` or `RESTORE`. Returns the libraries that it removes.
    pub(super) fn follow(&mut self, args: &[&[u8]]) -> Result<Vec<Vec<u8>>, RdbError> {
        let arg = |idx| args.get(idx).copied().unwrap_or_default();
        let is = |idx, word: &str| word.as_bytes().eq_ignore_ascii_case(arg(idx));
        let sources =
            if is(1, "restore") { rdb::libraries::decode(arg(2), LIMITS)? } else { Vec::new() };
        let added = BTreeSet::from_iter(sources.iter().filter_map(|code| name_of(code)));
        let is_flush = is(1, "flush") || is(3, "flush");
        let is_removed =
            |name: &Vec<u8>| is_flush && !added.contains(name) || is(1, "delete") && name == arg(2);
        let removed = self.names.extract_if(.., is_removed).collect();
        self.names.extend(added);
        Ok(removed)
    }
}

/// Returns the name in the first line of a library.
fn name_of(code: &[u8]) -> Option<Vec<u8>> {
    let (mut text, mut ranges) = (Vec::new(), Vec::new());
    split_args(code.split(|byte| *byte == b'\n').next()?, &mut text, &mut ranges).ok()?;
    let mut words = ranges.into_iter().filter_map(|it| text[it].split_at_checked("name=".len()));
    words.find(|(field, _)| field.eq_ignore_ascii_case(b"name=")).map(|(_, name)| name.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_libraries_of_the_source_are_removed() {
        let mut libraries = Libraries::default();
        let [a, b, c] = ["a", "b", "c"].map(|it| format!("#!lua NAME={it}\n").into_bytes());
        libraries.add(&a);
        libraries.add(&b);
        let payload = rdb::libraries::encode([&b[..], &c]);
        let mut removed = |args: &[&[u8]]| libraries.follow(args).unwrap().concat();
        assert_eq!(removed(&[b"function", b"restore", &payload, b"FLUSH"]), b"a");
        assert_eq!(removed(&[b"function", b"delete", b"b"]), b"b");
        assert_eq!(removed(&[b"function", b"flush"]), b"c");
        assert_eq!(removed(&[b"function", b"flush"]), b"");
    }
}
