//! The lines of the text files that people write.

/// Returns the lines that are not blank, without the spaces around them, and their numbers from 1.
///
/// A line ends with LF, CR or both. Any line may start with a byte order mark, because files get
/// concatenated.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let all = text.lines().flat_map(|line| line.split('\r'));
    let trimmed = all.map(|line| line.trim_start_matches('\u{feff}').trim());
    (1..).zip(trimmed).filter(|(_, line)| !line.is_empty())
}

/// Returns whether one of the [`lines`] is a comment, which starts with `#`.
#[must_use]
pub fn is_comment(line: &str) -> bool {
    line.starts_with('#')
}

/// Like [`lines`], without the comments.
pub fn content_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    lines(text).filter(|(_, line)| !is_comment(line))
}
