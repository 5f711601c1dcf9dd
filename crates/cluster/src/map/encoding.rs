//! The binary form of the map (docs/protocol/peer.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use arrayvec::ArrayVec;
use ringhold_types::limits::{NAMESPACES_MAX, NODES_MAX};
use ringhold_types::slot::SLOTS;

use super::{AckMode, Balancing, ClusterId, Map, Settings, SlotConfig, Table};
use crate::codec::{Decode, Encode, Malformed, Reader, encode_list};

impl<const CAP: usize, T: Encode> Encode for ArrayVec<T, CAP> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_list(self.iter(), out);
    }
}

impl<const CAP: usize, T: Decode> Decode for ArrayVec<T, CAP> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut list = Self::new();
        for _ in 0..reader.count()? {
            list.try_push(T::decode(reader)?)
                .map_err(|_| Malformed::OutOfRange { field: "list length" })?;
        }
        Ok(list)
    }
}

impl Encode for Map {
    fn encode(&self, out: &mut Vec<u8>) {
        self.idx.encode(out);
        self.cluster.0.encode(out);
        self.cluster_incarnation.encode(out);
        self.hash_seed.encode(out);
        self.settings.encode(out);
        self.nodes.encode(out);
        self.node_next.encode(out);
        self.namespaces.encode(out);
        self.namespace_next.encode(out);
        // Run-length encoding keeps a new cluster's map to a few dozen bytes.
        for (count, config) in self.table.runs() {
            (count as u64).encode(out);
            config.encode(out);
        }
        // Trailing fields with default values are omitted. The decoder detects this from the end of
        // the input, so a map must be the last item in any message.
        let is_balancing = *self.balancing != Balancing::default();
        let is_non_default = [
            self.ack != AckMode::Strict,
            is_balancing,
            self.memory != 0,
            !self.unleased.is_empty(),
            self.is_upgraded(),
        ];
        let optional_field_count = is_non_default
            .iter()
            .rposition(|is_non_default| *is_non_default)
            .map_or(0, |last| last + 1);
        if optional_field_count > 0 {
            self.ack.encode(out);
        }
        if optional_field_count > 1 {
            self.balancing.encode(out);
        }
        if optional_field_count > 2 {
            self.memory.encode(out);
        }
        if optional_field_count > 3 {
            self.unleased.encode(out);
        }
        if let Some(layouts) = &self.layouts {
            layouts.encode(out);
        }
        let has_saving_nodes = !self.saving_nodes.is_empty() || self.version_3.is_some();
        if self.users.ver > 0 || has_saving_nodes {
            self.users.encode(out);
        }
        if has_saving_nodes {
            encode_list(self.saving_nodes.iter(), out);
        }
        if let Some(state) = &self.version_3 {
            state.encode(out);
        }
        if let Some(state) = &self.version_4 {
            state.encode(out);
        }
        if let Some(state) = &self.version_5 {
            state.encode(out);
        }
        if let Some(state) = &self.version_6 {
            state.encode(out);
        }
    }
}

impl Decode for Map {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut map = Self::unknown();
        map.idx = Decode::decode(reader)?;
        map.cluster = ClusterId(u128::decode(reader)?);
        map.cluster_incarnation = u32::decode(reader)?;
        map.hash_seed = u64::decode(reader)?;
        map.settings = Settings::decode(reader)?;
        map.nodes = Arc::new(decode_table(reader, NODES_MAX)?);
        map.node_next = Decode::decode(reader)?;
        map.namespaces = Arc::new(decode_table(reader, NAMESPACES_MAX)?);
        map.namespace_next = Decode::decode(reader)?;
        let (mut first, slots) = (0, usize::from(SLOTS));
        let mut runs = Vec::new();
        while first < slots {
            let count = usize::try_from(u64::decode(reader)?).unwrap_or(usize::MAX);
            if count == 0 || count > slots - first {
                return Err(Malformed::OutOfRange { field: "slot run length" });
            }
            runs.push((count, SlotConfig::decode(reader)?));
            first += count;
        }
        map.table = Table::from_runs(runs);
        // The remaining fields are optional and absent from older formats. The last one present
        // must not have its default value, so that each map has exactly one encoding.
        let mut is_non_default = true;
        if !reader.is_empty() {
            map.ack = AckMode::decode(reader)?;
            is_non_default = map.ack != AckMode::Strict;
        }
        if !reader.is_empty() {
            map.balancing = Arc::new(Balancing::decode(reader)?);
            is_non_default = *map.balancing != Balancing::default();
        }
        if !reader.is_empty() {
            map.memory = u64::decode(reader)?;
            is_non_default = map.memory != 0;
        }
        if !reader.is_empty() {
            map.unleased = Arc::new(decode_table(reader, NODES_MAX)?);
            is_non_default = !map.unleased.is_empty();
        }
        if !reader.is_empty() {
            map.layouts = Some(Arc::new(decode_table(reader, NAMESPACES_MAX)?));
            is_non_default = true;
        }
        if !reader.is_empty() {
            map.users = Arc::new(Decode::decode(reader)?);
            is_non_default = map.users.ver > 0;
        }
        if !reader.is_empty() {
            map.saving_nodes = Arc::new(Vec::decode(reader)?.into_iter().collect());
            is_non_default = !map.saving_nodes.is_empty();
        }
        if !reader.is_empty() {
            map.version_3 = Some(Arc::new(Decode::decode(reader)?));
            is_non_default = true;
        }
        if !reader.is_empty() {
            map.version_4 = Some(Arc::new(Decode::decode(reader)?));
            is_non_default = true;
        }
        if !reader.is_empty() {
            map.version_5 = Some(Arc::new(Decode::decode(reader)?));
        }
        if !reader.is_empty() {
            map.version_6 = Some(Arc::new(Decode::decode(reader)?));
        }
        if is_non_default {
            Ok(map)
        } else {
            Err(Malformed::OutOfRange { field: "trailing map field" })
        }
    }
}

pub(super) fn decode_table<K: Decode + Ord, V: Decode>(
    reader: &mut Reader<'_>,
    len_max: usize,
) -> Result<BTreeMap<K, V>, Malformed> {
    let count = reader.count()?;
    if count > len_max {
        return Err(Malformed::OutOfRange { field: "table length" });
    }
    (0..count).map(|_| Ok((K::decode(reader)?, V::decode(reader)?))).collect()
}
