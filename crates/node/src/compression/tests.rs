//! Tests that no frame can make a dictionary panic or exceed its buffer, and its memory.

use ringhold_store::compression::Dictionary;

use super::dictionary::ZstdDictionary;

#[test]
fn dictionary_of_the_longest_length_fits_its_share() {
    for share in (100..4000).step_by(130).map(|kib| kib << 10) {
        let bytes = vec![1; ZstdDictionary::len_max_for(share)];
        let charge = ZstdDictionary::new(&bytes).unwrap().charge();
        assert!((share / 3..=share).contains(&charge), "{charge} of {share}");
    }
}

#[test]
fn broken_frames_are_refused_and_leave_the_decoder_usable() {
    let dictionary = ZstdDictionary::new(b"{\"user\":\"\",\"locale\":\"en_US\"}").unwrap();
    let raw = b"{\"user\":\"someone\",\"locale\":\"en_US\"}".repeat(9);
    let (mut frame, mut out) = (raw.clone(), vec![0; raw.len()]);
    assert_eq!(dictionary.compress(&raw, &mut [0; 4]), None);
    let len = dictionary.compress(&raw, &mut frame).unwrap();
    frame.truncate(len);
    for idx in 0..len {
        assert!(!dictionary.decompress(&frame[..idx], &mut out));
        for bit in 0..8 {
            let mut flipped = frame.clone();
            flipped[idx] ^= 1 << bit;
            dictionary.decompress(&flipped, &mut out);
        }
    }
    assert!(!dictionary.decompress(&frame, &mut out[1..]));
    assert!(dictionary.decompress(&frame, &mut out));
    assert_eq!(out, raw);
}
