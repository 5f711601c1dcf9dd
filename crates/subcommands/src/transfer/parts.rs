//! Writes a collection that is too large for one `RESTORE` with `RESTORE … PART`. Ringhold shows
//! the key only after the last part, and drops the others if that never comes.

use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::split::split;

use super::connection::{Reply, encoded};
use super::importer::Importer;
use super::pacer::now;
use super::pieces::{ATTEMPTS_MAX, Stop};
use super::report::Skip;

/// The bytes at which a part ends.
const PART_LEN: usize = 256 * 1024;
/// A longer command would close the connection. Only the groups of a stream cannot be split.
const PART_LEN_MAX: usize = 60 << 20;

/// Writes one key to the selected database.
pub(super) fn write(
    entry: &Entry<'_>,
    importer: &mut Importer,
) -> anyhow::Result<Result<(), Skip>> {
    for _ in 0..ATTEMPTS_MAX {
        return match attempt(entry, importer) {
            Ok(()) => Ok(Ok(())),
            Err(Stop::Skipped(skip)) => Ok(Err(skip)),
            Err(Stop::InDoubt(_)) => continue,
            Err(Stop::Fatal(error)) => Err(error),
        };
    }
    Ok(Err(Skip::Failed("the key's slot kept moving: run the import again".to_owned())))
}

fn attempt(entry: &Entry<'_>, importer: &mut Importer) -> Result<(), Stop> {
    // It only has to differ from those of the other attempts at this key within a minute.
    let id = (importer.target.clock.unix_ms().wrapping_shl(22) ^ i64::from(std::process::id()))
        .to_string();
    let (deadline, mut count) = (entry.deadline_ms.unwrap_or(0).to_string(), 0_u64);
    split::<Stop>(entry.value, PART_LEN, &mut |payload, is_last| {
        importer.job.pacer.check_interrupt()?;
        if payload.len() > PART_LEN_MAX {
            let reason =
                "an element, or the pending entries of a stream, exceed 60 MiB: shorten them";
            return Err(Stop::Skipped(Skip::Failed(reason.to_owned())));
        }
        let number = count.to_string();
        let mut args: Vec<&[u8]> = vec![b"RESTORE", &entry.key, deadline.as_bytes(), &payload];
        args.extend([b"ABSTTL", &b"PART"[..], id.as_bytes(), number.as_bytes()]);
        args.extend(is_last.then_some(&b"LAST"[..]));
        args.extend(importer.job.args.replace.then_some(&b"REPLACE"[..]));
        count += 1;
        let due = importer.job.pacer.charge(0, payload.len(), now());
        match importer.target.run_idempotent(&[encoded(&args)], &importer.job.pacer)?.pop() {
            Some(reply) if reply.has_code(&["BUSYKEY"]) => Err(Stop::Skipped(Skip::Exists)),
            Some(Reply::Error(text)) if text.contains("parts are gone") => Err(Stop::InDoubt(text)),
            Some(Reply::Error(text)) => Err(Stop::Skipped(Skip::Failed(text))),
            Some(_) | None => Ok(due.map_or(Ok(()), |due| importer.job.pacer.wait_until(due))?),
        }
    })
}
