//! A buffer of sampled keys.

use ringhold_types::id::NamespaceId;

use super::Amounts;

/// Sampled keys with their costs. The keys share one reusable buffer, so sampling does not allocate
/// in the steady state.
#[derive(Clone, Debug, Default)]
pub(crate) struct SampledKeys {
    text: Vec<u8>,
    /// Namespace, length and cost of each key in `text`.
    rows: Vec<(NamespaceId, usize, Amounts)>,
}

impl SampledKeys {
    pub(crate) fn push(&mut self, namespace: NamespaceId, key: &[u8], amounts: Amounts) {
        self.text.extend_from_slice(key);
        self.rows.push((namespace, key.len(), amounts));
    }

    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.rows.clear();
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NamespaceId, &[u8], &Amounts)> {
        let mut text = &*self.text;
        self.rows.iter().map(move |(namespace, len, amounts)| {
            let (key, rest) = text.split_at(*len);
            text = rest;
            (*namespace, key, amounts)
        })
    }

    pub(super) fn scale(&mut self, scale: impl Fn(&mut Amounts)) {
        self.rows.iter_mut().for_each(|(_, _, amounts)| scale(amounts));
    }
}
