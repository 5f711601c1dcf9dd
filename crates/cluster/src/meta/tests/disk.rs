//! Tests of log file recovery: a file left by a crash is accepted, and a corrupt file is rejected.

use super::world::{CLUSTER, command, file_of, header, initial_map};
use crate::codec::Encode;
use crate::map::ClusterId;
use crate::meta::disk::{
    DiskError, DiskFault, Expected, Header, MAGIC, MARK, PersistentState, Recovered, Saved,
    VERSION, VERSION_MIN, append, file, recover,
};
use crate::meta::entry::{LogEntry, Payload, SavedMap};
use crate::meta::membership::{Membership, RaftId};
use crate::meta::output::{MetaOut, Persist};
use crate::meta::{Durability, MetaLog};

const ANY: Expected = Expected { raft_id: None, cluster: None };

fn saved_map() -> SavedMap {
    let map = initial_map().to_bytes().into();
    SavedMap { idx: 1, term: 1, membership: Membership::single_voter(RaftId(1)), map }
}

fn entry(idx: u64, term: u64) -> LogEntry {
    let bytes = vec![command(idx)].to_bytes().into();
    LogEntry { idx, term, payload: Payload::Commands { bytes } }
}

fn hard(term: u64, commit: u64) -> PersistentState {
    PersistentState { term, vote: RaftId(1), commit }
}

fn first() -> Saved {
    Saved { map: Some(saved_map()), entries: vec![entry(2, 2)], hard: hard(2, 1) }
}

fn later_record(entries: &[(u64, u64)], hard: PersistentState) -> Saved {
    let entries = entries.iter().map(|&(idx, term)| entry(idx, term)).collect();
    Saved { map: None, entries, hard }
}

/// Returns a file with these records appended, and the offset at which each record ends.
fn file_with(records: &[Saved]) -> (Vec<u8>, Vec<usize>) {
    let mut bytes = file_of(&first());
    let mut ends = vec![bytes.len()];
    for record in records {
        append(record, &mut bytes);
        ends.push(bytes.len());
    }
    (bytes, ends)
}

fn fault(bytes: &[u8]) -> DiskFault {
    recover(bytes, ANY).expect_err("the file is rejected").fault
}

#[test]
fn recovery_returns_what_was_written() {
    let records =
        [later_record(&[(3, 2), (4, 2)], hard(2, 2)), later_record(&[(4, 3), (5, 3)], hard(3, 3))];
    let (bytes, _) = file_with(&records);
    let recovered = recover(&bytes, ANY).expect("valid file");
    let entries = vec![entry(2, 2), entry(3, 2), entry(4, 3), entry(5, 3)];
    let saved = Saved { map: Some(saved_map()), entries, hard: hard(3, 3) };
    let map = Some(std::sync::Arc::new(initial_map()));
    let expected = Recovered { header: header(RaftId(1)), saved, map, len: bytes.len() };
    assert_eq!(recovered, expected);
    assert_eq!(
        recover(&file(&expected.header, &expected.saved), ANY).map(|again| again.saved),
        Ok(expected.saved)
    );
}

#[test]
fn torn_tail_is_ignored_at_every_offset() {
    let (bytes, ends) = file_with(&[
        later_record(&[(3, 2)], hard(2, 2)),
        later_record(&[(4, 2), (5, 2)], hard(2, 3)),
    ]);
    for end in ends[0]..bytes.len() {
        let recovered = recover(&bytes[..end], ANY).expect("a torn tail is ignored");
        let whole =
            ends.iter().filter(|&&at| at <= end).max().expect("at least one record is complete");
        assert_eq!(recovered.len, *whole);
    }
    // Blocks that never reached the disk read as zeros.
    let mut zeros = bytes;
    zeros[ends[1] + 5..].fill(0);
    assert_eq!(recover(&zeros, ANY).map(|recovered| recovered.len), Ok(ends[1]));
}

#[test]
fn corruption_before_valid_records_is_rejected() {
    let (bytes, ends) =
        file_with(&[later_record(&[(3, 2)], hard(2, 2)), later_record(&[(4, 2)], hard(2, 3))]);
    for at in ends[0]..ends[1] {
        for bit in 0..8 {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << bit;
            let error = recover(&damaged, ANY).expect_err("the file is rejected");
            assert_eq!(error, DiskError { offset: ends[0], fault: DiskFault::Corrupt });
        }
    }
}

#[test]
fn bit_flip_in_the_header_is_rejected() {
    let (bytes, ends) = file_with(&[]);
    let head = file(&header(RaftId(1)), &first()).len() - (ends[0] - MAGIC.len() - 2);
    assert_eq!(head, MAGIC.len() + 2);
    for at in 0..ends[0] {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!(recover(&damaged, ANY).is_err(), "byte {at}");
    }
}

#[test]
fn truncation_below_the_commit_index_is_rejected() {
    // The commit index is beyond the last entry, which a crash alone cannot cause.
    let records = [later_record(&[(3, 2)], hard(2, 3)), later_record(&[], hard(2, 4))];
    assert_eq!(fault(&file_with(&records).0), DiskFault::CommitLost { last: 3, commit: 4 });
    let message =
        recover(&file_with(&records).0, ANY).expect_err("the file is rejected").to_string();
    assert!(message.contains("move it away") && message.contains("at byte"), "{message}");
}

#[test]
fn foreign_files_are_rejected_with_the_cause() {
    let (bytes, _) = file_with(&[]);
    let expected = Expected { raft_id: Some(RaftId(2)), cluster: None };
    let found = recover(&bytes, expected).map_err(|error| error.fault);
    assert_eq!(found, Err(DiskFault::RaftId { found: RaftId(1) }));
    let expected = Expected { raft_id: Some(RaftId(1)), cluster: Some(ClusterId(2)) };
    let found = recover(&bytes, expected).map_err(|error| error.fault);
    assert_eq!(found, Err(DiskFault::Cluster { found: CLUSTER }));
    let of_version = |version: u16| {
        let mut bytes = bytes.clone();
        bytes[MAGIC.len()..][..2].copy_from_slice(&version.to_le_bytes());
        bytes
    };
    assert_eq!(
        recover(&of_version(VERSION_MIN), ANY),
        recover(&bytes, ANY),
        "the oldest version is still readable"
    );
    for found in [VERSION_MIN - 1, VERSION + 1] {
        assert_eq!(fault(&of_version(found)), DiskFault::Version { found });
    }
    for bytes in [&b""[..], b"hello", &bytes[..12], &bytes[..MAGIC.len() + 2]] {
        assert_eq!(fault(bytes), DiskFault::NotALog);
    }
    let other = Header { cluster: ClusterId(3), ..header(RaftId(1)) };
    assert_eq!(fault(&file(&other, &first())), DiskFault::Cluster { found: CLUSTER });
    let nobody = Header { raft_id: RaftId(0), ..header(RaftId(1)) };
    assert_eq!(
        fault(&file(&nobody, &first())),
        DiskFault::Inconsistent { reason: "invalid voter id 0" }
    );
}

#[test]
fn inconsistent_records_are_rejected() {
    let cases = [
        (first(), "unexpected map after the first record"),
        (later_record(&[(4, 2)], hard(2, 1)), "gap in the log"),
        (later_record(&[(3, 1)], hard(2, 1)), "an entry has an invalid term"),
        (later_record(&[(3, 3)], hard(2, 1)), "an entry has an invalid term"),
        (later_record(&[(1, 2)], hard(2, 1)), "a committed entry is overwritten"),
        (later_record(&[], hard(u64::MAX, 1)), "term is out of range"),
        (later_record(&[], hard(1, 1)), "the term or commit index decreased, or the vote changed"),
        (later_record(&[], hard(2, 0)), "the term or commit index decreased, or the vote changed"),
        (
            later_record(&[], PersistentState { vote: RaftId(2), ..hard(2, 1) }),
            "the term or commit index decreased, or the vote changed",
        ),
    ];
    for (record, reason) in cases {
        assert_eq!(fault(&file_with(&[record]).0), DiskFault::Inconsistent { reason });
    }
    let bad = |change: fn(&mut Saved)| {
        let mut saved = first();
        change(&mut saved);
        fault(&file_of(&saved))
    };
    let reason = "log entries without an initial map";
    assert_eq!(bad(|saved| saved.map = None), DiskFault::Inconsistent { reason });
    let reason = "invalid initial map";
    let no_map = |saved: &mut Saved| saved.map = Some(SavedMap { idx: 2, ..saved_map() });
    assert_eq!(bad(no_map), DiskFault::Inconsistent { reason });
    let reason = "invalid membership or term in the initial map";
    let no_members = |saved: &mut Saved| {
        saved.map = Some(SavedMap { membership: Membership::default(), ..saved_map() });
    };
    assert_eq!(bad(no_members), DiskFault::Inconsistent { reason });
    let reason = "the initial map is beyond the commit index";
    assert_eq!(bad(|saved| saved.hard.commit = 0), DiskFault::Inconsistent { reason });
    let garbage = |saved: &mut Saved| {
        saved.entries[0].payload = Payload::Commands { bytes: vec![9, 9].into() };
    };
    assert!(matches!(bad(garbage), DiskFault::Malformed(_)));
}

#[test]
fn hard_state_without_a_log_is_recovered() {
    let saved =
        Saved { hard: PersistentState { term: 7, vote: RaftId(3), commit: 0 }, ..Saved::default() };
    let recovered = recover(&file_of(&saved), ANY).expect("a joining node's file is valid");
    let log = MetaLog::recover(1, &recovered);
    assert_eq!((log.term(), log.map().idx.0), (7, 0));
    log.check_invariants();
}

#[test]
fn stray_frame_marker_is_not_a_record() {
    let name = format!("{}{}", "x", String::from_utf8_lossy(&MARK[1..]));
    assert!(name.len() > 3);
    let mut payload = MARK.to_vec();
    payload.extend_from_slice(&[0; 40]);
    let (mut bytes, ends) = file_with(&[]);
    bytes.extend_from_slice(&payload);
    assert_eq!(recover(&bytes, ANY).map(|recovered| recovered.len), Ok(ends[0]));
}

#[test]
fn file_stays_bounded_under_many_entries() {
    let mut log = MetaLog::bootstrap(RaftId(1), 1, Durability::Disk, initial_map());
    let (mut out, mut bytes) = (MetaOut::default(), Vec::new());
    let (mut len_max, mut replaced) = (0, 0);
    log.ready(&mut out);
    // The overlong name makes the command a no-op, but it still takes space in the log.
    let record = crate::map::NamespaceRecord {
        name: "x".repeat(100_000).into(),
        ack: crate::map::AckMode::Strict,
        default_ttl_ms: None,
        quota: None,
        is_evictable: true,
    };
    let command = crate::map::command::Command::PutNamespace { record };
    for _ in 0..400 {
        while let Some(persist) = out.persist.take() {
            match persist {
                Persist::Append(saved) => append(&saved, &mut bytes),
                Persist::Replace(saved) => {
                    bytes = file(&header(RaftId(1)), &saved);
                    replaced += 1;
                }
            }
            len_max = len_max.max(bytes.len());
            log.persisted(&mut out);
        }
        out = MetaOut::default();
        log.propose(std::slice::from_ref(&command), &mut out).expect("the node is the leader");
    }
    assert!(replaced > 3, "{replaced}");
    assert!(len_max < 10 << 20, "{len_max}");
    log.persisted(&mut MetaOut::default());
    log.check_invariants();
}
