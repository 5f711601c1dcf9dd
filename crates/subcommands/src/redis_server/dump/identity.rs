//! Identifies an RDB file by its contents, which a copy of the volume does not change.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ringhold_wire::rdb::file::{Decoder, HEADER_LEN, Record};
use ringhold_wire::rdb::writer::CLUSTER_PROPERTY;

/// The properties are within this many bytes of the start.
const START_LEN: u64 = 1024;
/// The oldest format that Ringhold writes. Redis names its version in all such files.
const VERSION_MIN: u16 = 10;

#[derive(Debug)]
pub(super) struct Identity {
    /// The length, the time of creation and the checksum, as one word.
    pub(super) fingerprint: String,
    pub(super) created_secs: Option<u64>,
    /// Whether Ringhold has written the file.
    pub(super) is_export: bool,
    /// The id of the exported cluster. Releases up to 0.3.0 do not write it.
    pub(super) cluster: Option<String>,
}

impl Identity {
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let (file, mut start, mut checksum) = (File::open(path)?, Vec::new(), [0; 8]);
        let len = file.metadata()?.len();
        (&file).take(START_LEN).read_to_end(&mut start)?;
        len.checked_sub(8).map_or(Ok(()), |offset| file.read_exact_at(&mut checksum, offset))?;
        let (mut decoder, mut offset) = (start.first_chunk().and_then(Decoder::new), HEADER_LEN);
        let mut properties = BTreeMap::new();
        while let Some(Ok((Record::Property(pair), len))) =
            decoder.as_mut().map(|it| it.decode(&start[offset..]))
        {
            let [name, value] = pair.map(|it| String::from_utf8_lossy(&it).into_owned());
            properties.insert(name, value);
            offset += len;
        }
        let created_secs = properties.remove("ctime").and_then(|it| it.parse().ok());
        let cluster = properties.remove(CLUSTER_PROPERTY);
        // An interrupted `redis-cli --rdb` leaves an empty file.
        let is_export = len == 0
            || properties.is_empty() && decoder.is_some_and(|it| it.version() >= VERSION_MIN);
        let checksum = u64::from_le_bytes(checksum);
        let fingerprint = format!("{len}-{}-{checksum:x}", created_secs.unwrap_or(0));
        Ok(Self { fingerprint, created_secs, is_export, cluster })
    }
}
