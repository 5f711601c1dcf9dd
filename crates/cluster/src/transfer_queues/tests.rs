//! Runs scans and writers against links of a fixed rate, in steps of a millisecond.

use ringhold_types::id::NodeId;

use super::*;

const MIB: u64 = 1 << 20;

fn member(node: u32) -> Member {
    Member { node: NodeId(node), ..Member::default() }
}

/// A target, with a scan and a writer that queue as much as they may.
#[derive(Clone, Copy, Default)]
struct Link {
    /// Bytes per millisecond.
    rate: u64,
    entry_len: u64,
    write_len: u64,
    queue: SendQueue,
    scanned_len: u64,
    written_len: u64,
}

/// Runs `links` for ten seconds. Returns the most bytes that were queued.
fn run(queues: &TransferQueues, links: &mut [Link]) -> u64 {
    let mut unsent_len_max = 0;
    for millis in 0..10_000 {
        let now = Instant(0).after(Duration::from_millis(millis));
        for idx in 0..links.len() {
            let reports = (0..).zip(&*links).map(|(node, link)| (member(node), link.queue));
            queues.report(now, &Vec::from_iter(reports));
            let to = member(idx.try_into().unwrap());
            let link = &mut links[idx];
            // Eight clients write in one batch.
            for _ in (0..8).take_while(|_| !queues.has_backlog(to, now)) {
                queues.note_operation(to, link.write_len.try_into().unwrap());
                link.written_len += link.write_len;
                link.queue.unsent_len += link.write_len;
            }
            if queues.may_scan(to) {
                queues.note_scanned(to, link.entry_len.try_into().unwrap());
                link.scanned_len += link.entry_len;
                link.queue.unsent_len += link.entry_len;
            }
            let taken_len = link.rate.min(link.queue.unsent_len);
            link.queue.taken_len += taken_len;
            link.queue.unsent_len -= taken_len;
        }
        unsent_len_max = unsent_len_max.max(links.iter().map(|link| link.queue.unsent_len).sum());
    }
    unsent_len_max
}

#[test]
fn scans_and_writers_share_a_link() {
    for entry_len in [32 << 10, 4 * MIB] {
        for write_len in [100_000, 4 * MIB] {
            let mut links = [Link { rate: 12_500, entry_len, write_len, ..Link::default() }];
            let unsent_len_max = run(&TransferQueues::default(), &mut links);
            let [Link { scanned_len, written_len, queue, .. }] = links;
            let case = format!("{entry_len} and {write_len}: {scanned_len} and {written_len}");
            assert_eq!(queue.taken_len, 125_000_000, "the link is never idle: {case}");
            assert!(scanned_len.min(written_len) > queue.taken_len / 5, "{case}");
            assert!(unsent_len_max < 3 * (entry_len + write_len) + 4 * MIB, "{case}");
        }
    }
}

#[test]
fn target_that_receives_nothing_holds_up_no_other_and_no_write() {
    let link = Link { entry_len: 32 << 10, write_len: 100, ..Link::default() };
    let (queues, mut links) = (TransferQueues::default(), [link, Link { rate: 10_000, ..link }]);
    run(&queues, &mut links);
    assert!(links[0].scanned_len <= 2 * TURN_LEN_MIN);
    assert_eq!(links[0].written_len, 80_000 * link.write_len);
    assert_eq!(queues.transit_time(member(0)), Duration::ZERO);
    assert!(links[1].scanned_len > 80_000_000);
}

#[test]
fn large_entries_for_many_targets_are_bounded_together() {
    let mut links = [Link { rate: 10_000, entry_len: 8 * MIB, ..Link::default() }; 12];
    assert!(run(&TransferQueues::default(), &mut links) <= SCANNED_LEN_MAX + 8 * MIB);
}
