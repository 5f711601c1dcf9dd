//! Counts the commands in a byte stream without storing them, so that each can be rejected with a
//! reply of its own. The input is not validated.

/// The position of a [`CommandCounter`] within a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Position {
    #[default]
    BetweenCommands,
    /// In a line that is an inline command or, if blank so far, no command at all.
    Inline { is_blank: bool },
    /// In the header of an array with a negative length, which is no command.
    NullArray,
    /// In the header of a command, with the argument count read so far.
    ArrayLen(u64),
    /// In the header of an argument, with the length read so far.
    BulkLen(u64),
    /// In an argument, with this many bytes left including the line break.
    Bulk(u64),
}

/// Counts commands in constant memory, however the input is split.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommandCounter {
    position: Position,
    /// Arguments of the current command that are not complete yet.
    args_left: u64,
}

impl CommandCounter {
    /// Consumes `bytes` and returns the number of commands that end in them.
    pub fn count(&mut self, mut bytes: &[u8]) -> u64 {
        let mut count: u64 = 0;
        while let Some(&byte) = bytes.first() {
            let (len, is_end) = if let Position::Bulk(left) = self.position {
                self.skip_bulk(left, bytes.len())
            } else {
                (1, self.consume(self.position, byte))
            };
            count = count.saturating_add(is_end.into());
            bytes = bytes.get(len..).unwrap_or_default();
        }
        count
    }

    /// Makes the current argument `len` bytes longer than its header said.
    pub fn extend_argument(&mut self, len: usize) {
        if let Position::Bulk(left) = &mut self.position {
            *left = left.saturating_add(len as u64);
        }
    }

    /// Skips up to `len_max` bytes of an argument. Returns their number, and whether they end the
    /// command.
    fn skip_bulk(&mut self, left: u64, len_max: usize) -> (usize, bool) {
        let len = usize::try_from(left).unwrap_or(usize::MAX).min(len_max);
        let left = left.saturating_sub(len as u64);
        self.args_left = self.args_left.saturating_sub((left == 0).into());
        self.position = match (left, self.args_left) {
            (0, 0) => Position::BetweenCommands,
            (0, _) => Position::BulkLen(0),
            _ => Position::Bulk(left),
        };
        (len, self.position == Position::BetweenCommands)
    }

    /// Consumes one byte of a line. Returns whether it ends a command.
    fn consume(&mut self, position: Position, byte: u8) -> bool {
        let with_digit = |len: u64| len.saturating_mul(10).saturating_add((byte & 0x0F).into());
        self.position = match (position, byte) {
            (Position::BetweenCommands, b'*') => Position::ArrayLen(0),
            (Position::ArrayLen(count @ 1..), b'\n') => {
                self.args_left = count;
                Position::BulkLen(0)
            }
            (Position::BulkLen(len), b'\n') => Position::Bulk(len.saturating_add(2)),
            (_, b'\n') => Position::BetweenCommands,
            (Position::BetweenCommands | Position::Inline { is_blank: true }, _) => {
                Position::Inline { is_blank: byte.is_ascii_whitespace() }
            }
            (Position::ArrayLen(_), b'-') => Position::NullArray,
            (Position::ArrayLen(count), b'0'..=b'9') => Position::ArrayLen(with_digit(count)),
            (Position::BulkLen(len), b'0'..=b'9') => Position::BulkLen(with_digit(len)),
            _ => position,
        };
        byte == b'\n' && position == Position::Inline { is_blank: false }
    }
}

#[cfg(test)]
mod tests {
    use super::CommandCounter;

    #[test]
    fn count_does_not_depend_on_how_the_input_is_split() {
        let input = b"*2\r\n$3\r\nGET\r\n$6\r\n*1\r\n\r\n\r\nPING a\r\n \r\n*0\r\n*-1\r\n\
            *1\r\n$0\r\n\r\n*2\r\n$4\r\nECHO\r\n$9\r\nnot yet";
        for len in 1..=input.len() {
            let mut counter = CommandCounter::default();
            let count: u64 = input.chunks(len).map(|chunk| counter.count(chunk)).sum();
            assert_eq!(count, 3, "pieces of {len} bytes");
            assert_eq!(counter.count(b"!!\r\n"), 1);
        }
    }

    #[test]
    fn extended_argument_ends_later() {
        let mut counter = CommandCounter::default();
        assert_eq!(counter.count(b"*1\r\n$0\r\n"), 0);
        counter.extend_argument(6);
        assert_eq!(counter.count(b"PING\r\n"), 0);
        assert_eq!(counter.count(b"\r\n"), 1);
    }
}
