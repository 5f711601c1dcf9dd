//! Turns the files that people write into text.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use ringhold_types::text::{is_comment, lines};

/// Maximum length of a file, in bytes. The bundle of all public authorities has 250 KiB.
const FILE_LEN_MAX: u64 = 16 << 20;

/// Decodes UTF-8, or the encoding that a byte order mark names. Returns the text, and whether it
/// has U+FFFD in place of invalid bytes.
#[must_use]
pub fn decode(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    (text, has_errors)
}

/// Reads and [decodes](decode) a file in which invalid bytes do no harm.
///
/// # Errors
///
/// Fails if the file cannot be read, or is too long.
pub fn read_lossy(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_LEN_MAX {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            "it exceeds 16 MiB: check the path",
        ));
    }
    Ok(decode(&bytes).0.into_owned())
}

/// Reads a file of settings, passwords or rules, in which a comment starts with `#`.
///
/// # Errors
///
/// Like [`read_with_comments`].
pub fn read_text(path: &Path) -> io::Result<String> {
    read_with_comments(path, is_comment)
}

/// Reads a file that has its own rule for comments.
///
/// # Errors
///
/// Like [`read_lossy`], and if a line that is not a comment has invalid bytes.
pub fn read_with_comments(path: &Path, is_comment: fn(&str) -> bool) -> io::Result<String> {
    let text = read_lossy(path)?;
    let invalid =
        lines(&text).find(|(_, line)| !is_comment(line) && line.contains(['\u{fffd}', '\0']));
    if let Some((number, _)) = invalid {
        let why = format!("line {number} is not valid UTF-8 text: save the file as UTF-8");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use ringhold_testkit::Folder;
    use ringhold_types::text::content_lines;

    use super::*;

    fn lines_of(bytes: &[u8]) -> Result<Vec<(usize, String)>, String> {
        let folder = Folder::default();
        let text = read_text(&folder.write("file", bytes)).map_err(|error| error.to_string())?;
        Ok(content_lines(&text).map(|(number, line)| (number, line.to_owned())).collect())
    }

    #[test]
    fn file_has_the_same_lines_however_it_was_saved() {
        let marked = "\u{feff}# a\r\nzwölf \r\n\r\nb";
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let latin_comment = [b"# \xe4\n", "zwölf\n\nb\n".as_bytes()].concat();
        for bytes in
            [marked.as_bytes(), &little, &big, &latin_comment, "# a\rzwölf\r\rb".as_bytes()]
        {
            assert_eq!(lines_of(bytes), Ok(vec![(2, "zwölf".into()), (4, "b".into())]));
        }
    }

    #[test]
    fn password_that_looks_like_a_comment_must_be_valid() {
        let folder = Folder::default();
        let path = folder.write("file", b"#zw\xf6lf");
        assert!(read_text(&path).is_ok());
        assert!(read_with_comments(&path, |_| false).is_err());
    }

    #[test]
    fn line_in_an_unknown_encoding_is_named() {
        assert!(lines_of(b"a\nzw\xf6lf\n").unwrap_err().starts_with("line 2 is not valid UTF-8"));
        assert!(lines_of(b"a\0b\0").unwrap_err().starts_with("line 1 is not valid UTF-8"));
    }
}
