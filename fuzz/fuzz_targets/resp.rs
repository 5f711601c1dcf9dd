//! Fuzzes the RESP command decoder. The result must not depend on how the input is split, and
//! nothing may panic.
//!
//! The first byte selects the chunk size.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_wire::resp::decode::{DecodeError, Decoded, Decoder, Limits, limits};
use ringhold_wire::resp::inline::words;
use ringhold_wire::resp::prefix_cache::Repeat;
use ringhold_wire::resp::table::find;

const LIMITS: Limits = limits(1 << 16);

type DecodedStream = (Vec<Vec<Vec<u8>>>, Option<DecodeError>);

fn decode_in_chunks(bytes: &[u8], chunk_len: usize) -> DecodedStream {
    let (mut decoder, mut at, mut commands, mut ranges) = (Decoder::new(), 0, vec![], vec![]);
    let (mut end, mut repeat, mut repeated) = (0, Repeat::new(), vec![]);
    while end < bytes.len() {
        end = bytes.len().min(end + chunk_len);
        loop {
            ranges.clear();
            let input = &bytes[at..end];
            repeated.clear();
            let found = decoder
                .is_between_commands()
                .then(|| repeat.decode(input, 0, LIMITS, &mut repeated));
            match decoder.decode(input, LIMITS, &mut ranges) {
                Ok(Decoded::Command { used }) => {
                    assert!(used > 0 && used <= input.len());
                    let id = ranges.first().and_then(|name| find(&input[name.clone()]));
                    if let Some(Some(found)) = found {
                        assert_eq!((Some(found.0), found.1, &repeated), (id, used, &ranges));
                    }
                    if let Some(id) = id {
                        repeat.remember(input, 0, &ranges, id);
                    }
                    commands.push(ranges.iter().map(|r| input[r.clone()].to_vec()).collect());
                    at += used;
                }
                Ok(Decoded::Inline { line, used }) => {
                    assert!(used > line.len() && used <= input.len());
                    let mut text = Vec::new();
                    if let Err(error) = words(&input[line], &mut text, &mut ranges) {
                        return (commands, Some(error));
                    }
                    commands.push(ranges.iter().map(|r| text[r.clone()].to_vec()).collect());
                    at += used;
                }
                Ok(Decoded::Incomplete) => {
                    assert!(ranges.is_empty() && repeated.is_empty());
                    if let Some(awaited) = decoder.awaited(input, LIMITS) {
                        assert!(awaited.start <= input.len() && awaited.line <= awaited.start);
                        assert!(awaited.args.iter().all(|arg| arg.end <= awaited.line));
                    }
                    break;
                }
                Err(error) => return (commands, Some(error)),
            }
        }
    }
    (commands, None)
}

fuzz_target!(|data: &[u8]| {
    let Some((&chunk_len, bytes)) = data.split_first() else { return };
    let whole = decode_in_chunks(bytes, bytes.len().max(1));
    assert_eq!(decode_in_chunks(bytes, usize::from(chunk_len).max(1)), whole);
    for command in &whole.0 {
        let Some(id) = command.first().and_then(|name| find(name)) else { continue };
        assert!(id.command().key_idxs(command.len()).all(|word| word < command.len().max(1)));
    }
});
