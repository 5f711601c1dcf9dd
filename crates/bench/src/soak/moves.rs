//! Makes a database gather and spread in turn, by changing its size.
//!
//! The cluster decides each move by itself. The entries are logged, so they also make the nodes
//! compact their write logs.

use std::fmt;

use anyhow::{Context, ensure};
use ringhold_blackbox::cluster::Cluster;

use super::ledger::{MOVING_DATABASE, select};
use super::load::is_temporary;
use crate::client::{Client, Protocol};

/// These entries exceed the sixteenth of a full node that a database may take if it is together.
const KEY_COUNT: usize = 2000;
const VALUE_LEN: usize = 4000;
const BATCH_COUNT: usize = 100;

/// Where the database was last seen at rest, and how often that has changed.
#[derive(Default)]
pub(super) struct Moves {
    is_together: bool,
    gathering_count: usize,
    spreading_count: usize,
}

impl Moves {
    /// Fills the database if it is together, and empties it if it is spread, through the RESP
    /// `port`. Deleting absent keys is the traffic that makes it gather.
    pub(super) fn provoke(&mut self, cluster: &Cluster, port: u16) -> anyhow::Result<()> {
        self.observe(cluster)?;
        let mut client = Client::open(port, Protocol::Resp)?;
        select(&mut client, MOVING_DATABASE);
        client.flush()?;
        ensure!(client.read_scalar()? == b"+OK", "cannot select the moving database");
        let value = "x".repeat(VALUE_LEN);
        for first in (0..KEY_COUNT).step_by(BATCH_COUNT) {
            for idx in first..first + BATCH_COUNT {
                let key = format!("filler:{idx}");
                if self.is_together {
                    client.command(["SET", &key, &value].into_iter());
                } else {
                    client.command(["DEL", &key].into_iter());
                }
            }
            client.flush()?;
            for _ in 0..BATCH_COUNT {
                let reply = String::from_utf8_lossy(client.read_scalar()?);
                let is_allowed = is_temporary(&reply) || !reply.starts_with('-');
                ensure!(is_allowed, "a write to the moving database failed: {reply}");
            }
        }
        Ok(())
    }

    /// Fails unless the database has moved both ways.
    pub(super) fn judge(&self) -> anyhow::Result<()> {
        ensure!(self.spreading_count > 0, "the database has not gathered and spread again");
        Ok(())
    }

    fn observe(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let response = cluster.request(0, "GET /v1/cluster/colocation", "")?;
        let placements = response["placements"].as_array().context("there are no placements")?;
        let name = format!("db{MOVING_DATABASE}");
        let placement = placements.iter().find(|placement| placement["name"] == *name);
        match placement.and_then(|placement| placement["state"].as_str()) {
            Some("together") if !self.is_together => {
                self.is_together = true;
                self.gathering_count += 1;
            }
            Some("spread") if self.is_together => {
                self.is_together = false;
                self.spreading_count += 1;
            }
            _ => {}
        }
        Ok(())
    }
}

impl fmt::Display for Moves {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} gatherings, {} spreadings", self.gathering_count, self.spreading_count)
    }
}
