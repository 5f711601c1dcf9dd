//! Fuzzes the RESP command decoder. The result must not depend on how the input is split, and
//! nothing may panic.
//!
//! The first byte selects the chunk size.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_wire::resp::decode::{DecodeError, Decoded, Decoder, Limits, limits};
use ringhold_wire::resp::inline::split_args;
use ringhold_wire::resp::prefix_cache::PrefixCache;
use ringhold_wire::resp::table::find;

const LIMITS: Limits = limits(1 << 16);

type DecodedStream = (Vec<Vec<Vec<u8>>>, Option<DecodeError>);

fn decode_in_chunks(bytes: &[u8], chunk_len: usize) -> DecodedStream {
    let (mut decoder, mut at, mut commands, mut ranges) = (Decoder::new(), 0, vec![], vec![]);
    let (mut end, mut cache, mut cached) = (0, PrefixCache::new(), vec![]);
    while end < bytes.len() {
        end = bytes.len().min(end + chunk_len);
        loop {
            ranges.clear();
            let input = &bytes[at..end];
            cached.clear();
            let found =
                decoder.is_between_commands().then(|| cache.decode(input, 0, LIMITS, &mut cached));
            match decoder.decode(input, LIMITS, &mut ranges) {
                Ok(Decoded::Command { used }) => {
                    assert!(used > 0 && used <= input.len());
                    let id = ranges.first().and_then(|name| find(&input[name.clone()]));
                    if let Some(Some(found)) = found {
                        assert_eq!((Some(found.0), found.1, &cached), (id, used, &ranges));
                    }
                    if let Some(id) = id {
                        cache.remember(input, 0, &ranges, id);
                    }
                    commands.push(ranges.iter().map(|r| input[r.clone()].to_vec()).collect());
                    at += used;
                }
                Ok(Decoded::Inline { line, used }) => {
                    assert!(used > line.len() && used <= input.len());
                    let mut text = Vec::new();
                    if let Err(error) = split_args(&input[line], &mut text, &mut ranges) {
                        return (commands, Some(error));
                    }
                    commands.push(ranges.iter().map(|r| text[r.clone()].to_vec()).collect());
                    at += used;
                }
                Ok(Decoded::Incomplete) => {
                    assert!(ranges.is_empty() && cached.is_empty());
                    if let Some(pending) = decoder.pending_arg(input, LIMITS) {
                        assert!(pending.start <= input.len() && pending.line <= pending.start);
                        assert!(pending.args.iter().all(|arg| arg.end <= pending.line));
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
        let number_at = |idx: usize| str::from_utf8(command.get(idx)?).ok()?.parse().ok();
        let mut key_idxs = id.command().key_idxs(command.len(), number_at);
        assert!(key_idxs.all(|idx| idx < command.len().max(1)));
    }
});
