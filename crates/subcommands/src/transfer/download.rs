//! Fetches one state of Ringhold's databases with `DUMPDB`.
//!
//! The download is not paced, because the nodes keep copies for it until it ends.

use std::fs::File;
use std::io::{Seek as _, Write as _};

use anyhow::{Context as _, anyhow, ensure};
use ringhold_wire::rdb::RdbError;
use ringhold_wire::rdb::sync::{Decoder, Piece};

use super::Job;
use super::connection::{Connection, Reply, encoded};
use super::dialer::Server;
use super::file::DataFile;

/// Number of times that the download starts, each at the next node.
const ATTEMPTS_MAX: usize = 6;

/// The reason why an attempt has ended early.
enum Stop {
    /// The release of a node or the user's permissions do not allow the command.
    Unsupported,
    Interrupted(anyhow::Error),
}

/// Copies the selected databases to the temporary `file`. Returns `None` if they have to be read
/// key by key.
pub(super) fn download(
    ringhold: &Server,
    job: &Job,
    mut file: File,
) -> anyhow::Result<Option<DataFile>> {
    let others =
        ringhold.other_sentinels("mymaster", &mut ringhold.connect()?.0).unwrap_or_default();
    let (nodes, mut last_error) = (std::iter::once(ringhold).chain(&others), anyhow!("no attempt"));
    for node in nodes.cycle().take(ATTEMPTS_MAX) {
        file.set_len(0).and_then(|()| file.rewind())?;
        let outcome = match request(node, job) {
            Ok(mut connection) => receive(&mut connection, job, &mut file)?,
            Err(stop) => Err(stop),
        };
        match outcome {
            Ok(()) => return DataFile::new("Ringhold's reply".to_owned(), file).map(Some),
            Err(Stop::Unsupported) => return Ok(None),
            Err(Stop::Interrupted(error)) => last_error = error,
        }
    }
    Err(last_error.context("no node could send its entries to the end: see their logs"))
}

/// Sends the command, and waits for the start of its reply.
fn request(node: &Server, job: &Job) -> Result<Connection, Stop> {
    let selected = job.args.databases.iter().map(|(from, _)| from.to_string());
    // A bound user knows its namespace only as the selected database.
    let numbers = Some(Vec::from_iter(selected)).filter(|it| it != &["0"]).unwrap_or_default();
    let args =
        Vec::from_iter([&b"DUMPDB"[..]].into_iter().chain(numbers.iter().map(String::as_bytes)));
    let exchange = || {
        let (mut connection, _) = node.connect()?;
        connection.send(&encoded(&args))?;
        while connection.unread().is_empty() {
            // The node sends one file at a time.
            job.pacer.check_interrupt()?;
            ensure!(connection.fill()?, "the node is busy with another export, or did not reply");
        }
        let refusal = connection.unread().starts_with(b"-").then(|| connection.receive());
        anyhow::Ok((refusal.transpose()?, connection))
    };
    match exchange().map_err(Stop::Interrupted)? {
        (Some(reply), _)
            if reply.has_code(&["NOPERM", "ERR unknown command", "ERR a node runs"]) =>
        {
            Err(Stop::Unsupported)
        }
        (Some(Reply::Error(text)), _) => Err(Stop::Interrupted(anyhow!(text))),
        (_, connection) => Ok(connection),
    }
}

/// Copies the reply to `file`. No other attempt would fix the outer error.
fn receive(
    connection: &mut Connection,
    job: &Job,
    file: &mut File,
) -> anyhow::Result<Result<(), Stop>> {
    let mut decoder = Decoder::of_snapshot();
    loop {
        job.pacer.check_interrupt()?;
        let len = match decoder.decode(connection.unread()) {
            Ok((Piece::End, _)) => return Ok(Ok(())),
            Ok((Piece::File(bytes), len)) => {
                file.write_all(bytes).context("cannot write a temporary file").map(|()| len)?
            }
            Ok((_, len)) => len,
            Err(RdbError::Truncated) => match connection.fill() {
                Ok(true) => 0,
                Ok(false) => {
                    return Ok(Err(Stop::Interrupted(anyhow!("the node stopped sending"))));
                }
                Err(error) => return Ok(Err(Stop::Interrupted(error))),
            },
            Err(error) => return Err(error.into()),
        };
        connection.consume(len);
    }
}
