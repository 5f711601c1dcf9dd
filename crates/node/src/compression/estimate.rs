//! Estimates what compression would save. Training would hold up a worker, so some of the values
//! serve as the dictionary for the others. A trained dictionary does somewhat better.

use ringhold_store::compression::stored_len;
use ringhold_store::entry::EntryRef;

use super::dictionary::ZstdDictionary;

/// Bytes of the dictionary, and of the values that are compressed with it.
const SAMPLES_LEN: usize = 64 << 10;

/// The uncompressed entries so far, which must come in random order.
#[derive(Default)]
pub struct Estimate {
    contents: Vec<u8>,
    samples: Vec<Vec<u8>>,
    samples_len: usize,
    candidates_len: u64,
}

impl std::fmt::Debug for Estimate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Estimate").finish_non_exhaustive()
    }
}

impl Estimate {
    pub fn add(&mut self, entry: &EntryRef<'_>) {
        let Some(value) = entry.uncompressed().and_then(|_| entry.candidate()) else { return };
        self.candidates_len += value.len() as u64;
        if self.contents.len() < self.samples_len.min(SAMPLES_LEN) {
            self.contents.extend_from_slice(&value);
        } else if self.samples_len < SAMPLES_LEN {
            self.samples_len += value.len();
            self.samples.push(value.into_owned());
        }
    }

    /// Returns the bytes that the entries would take less.
    #[must_use]
    pub fn saving(&self) -> u64 {
        // With the first byte, no value can pass for a trained dictionary.
        let dictionary = || ZstdDictionary::new(&[&[0], &self.contents[..]].concat());
        let Some(dictionary) = self.samples.first().and_then(|_| dictionary()) else { return 0 };
        let saved: usize =
            self.samples.iter().map(|it| it.len() - stored_len(it, &dictionary)).sum();
        self.candidates_len * saved as u64 / self.samples_len as u64
    }
}
