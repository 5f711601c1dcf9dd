//! Runs cluster clients against three nodes, one of which may be killed, and checks that every
//! acknowledged write is read back.

use std::time::{Duration, Instant};

use fred::prelude::*;
use redis::AsyncCommands;
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;

use super::Failure;

/// Time limit for the cluster and its clients to recover from a fault.
const DEADLINE: Duration = Duration::from_secs(30);

/// Waits until the three nodes hold two replicas of every slot and no migration is running.
fn await_whole(port: u16) -> Result<(), Failure> {
    let mut node = redis::Client::open(format!("redis://127.0.0.1:{port}"))?.get_connection()?;
    let (start, mut last, mut looks_at_rest) = (Instant::now(), String::new(), 0);
    loop {
        let info: String = redis::cmd("CLUSTER").arg("INFO").query(&mut node)?;
        let backups: i64 = redis::cmd("WAIT").arg(1).arg(100).query(&mut node)?;
        looks_at_rest = if info == last { looks_at_rest + 1 } else { 0 };
        if info.contains("cluster_size:3") && backups == 1 && looks_at_rest >= 10 {
            return Ok(());
        }
        assert!(start.elapsed() < DEADLINE, "{backups} backups: {info}");
        last = info;
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn kill(pid: &str) -> Result<(), Failure> {
    assert!(std::process::Command::new("kill").args(["-9", pid]).status()?.success());
    Ok(())
}

fn names(client: &str) -> Vec<String> {
    (0..300).map(|number| format!("{client}:{number}")).collect()
}

pub async fn fred(port: u16, victim: Option<&String>) -> Result<(), Failure> {
    if victim.is_some() {
        await_whole(port)?;
    }
    let config = Config::from_url(&format!("redis-cluster://127.0.0.1:{port}"))?;
    let client = Builder::from_config(config)
        .with_connection_config(|connection| connection.max_command_attempts = 200)
        .set_policy(ReconnectPolicy::new_constant(0, 100))
        .build()?;
    client.init().await?;
    for name in names("fred") {
        let _: () = client.set(&name, &name, None, None, false).await?;
    }
    if let Some(victim) = victim {
        kill(victim)?;
    }
    for name in names("fred") {
        let value: String = client.get(&name).await?;
        assert_eq!(value, name, "nothing is lost");
    }
    let _: () = client.set("fred:after", "it", None, None, false).await?;
    client.quit().await?;
    Ok(())
}

/// The errors that a client may get during a failover: not executed, or outcome unknown.
const ALLOWED: [&str; 4] = ["TRYAGAIN", "CLUSTERDOWN", "NOREPLICAS", "INDOUBT"];

/// The values that a key may have.
#[derive(Default)]
struct Key {
    /// The last number whose write was acknowledged.
    acked: i64,
    /// Later writes whose outcome is unknown. Each may have been applied.
    in_doubt: Vec<i64>,
}

/// Returns the result of a command, or `None` for an allowed error.
fn allowed<T>(result: redis::RedisResult<T>) -> Result<Option<T>, Failure> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) => {
            let is_known = error.code().is_some_and(|code| ALLOWED.contains(&code));
            let is_gone =
                error.is_io_error() || error.kind() == redis::ErrorKind::ClusterConnectionNotFound;
            if is_known || is_gone { Ok(None) } else { Err(error.into()) }
        }
    }
}

/// Writes each key and reads it back. Returns the number of failed commands.
async fn round(
    connection: &mut ClusterConnection,
    keys: &mut [(String, Key)],
    number: i64,
    mut between: impl FnMut(usize) -> Result<(), Failure>,
) -> Result<usize, Failure> {
    let mut failed = 0;
    for (idx, (name, key)) in keys.iter_mut().enumerate() {
        between(idx)?;
        match allowed(connection.set::<_, _, ()>(&*name, number).await)? {
            Some(()) => *key = Key { acked: number, in_doubt: Vec::new() },
            None => {
                failed += 1;
                key.in_doubt.push(number);
            }
        }
        match allowed(connection.get::<_, Option<i64>>(&*name).await)? {
            Some(value) => {
                let value = value.unwrap_or(0);
                assert!(
                    value == key.acked || key.in_doubt.contains(&value),
                    "{name} is {value}, not {}",
                    key.acked
                );
            }
            None => failed += 1,
        }
    }
    Ok(failed)
}

pub async fn redis_rs(port: u16, victim: Option<&String>) -> Result<(), Failure> {
    if victim.is_some() {
        await_whole(port)?;
    }
    // The blocking client refreshes its slot map only on `MOVED`, which a dead node never sends.
    let client = ClusterClient::new([format!("redis://127.0.0.1:{port}")])?;
    let mut connection = client.get_async_connection().await?;
    let _: () = connection.mset(&[("{rs}:a", 1), ("{rs}:b", 2)]).await?;
    let both: Vec<i64> = connection.mget(&["{rs}:a", "{rs}:b"]).await?;
    assert_eq!(both, [1, 2]);
    let mut pipe = redis::pipe();
    pipe.atomic().incr("{rs}:a", 1).get("{rs}:b");
    let both: Vec<i64> = pipe.query_async(&mut connection).await?;
    assert_eq!(both, [2, 2]);

    let mut keys: Vec<(String, Key)> =
        names("rs").into_iter().map(|name| (name, Key::default())).collect();
    assert_eq!(round(&mut connection, &mut keys, 1, |_| Ok(())).await?, 0, "nothing is wrong yet");
    let Some(victim) = victim else { return Ok(()) };
    let middle = keys.len() / 2;
    let mut failed =
        round(
            &mut connection,
            &mut keys,
            2,
            |idx| if idx == middle { kill(victim) } else { Ok(()) },
        )
        .await?;
    let start = Instant::now();
    for number in 3.. {
        let now = round(&mut connection, &mut keys, number, |_| Ok(())).await?;
        failed += now;
        if now == 0 {
            break;
        }
        assert!(start.elapsed() < DEADLINE, "{now} commands of a round still fail");
    }
    println!("{failed} commands failed as they may");
    let both: Vec<i64> = connection.mget(&["{rs}:a", "{rs}:b"]).await?;
    assert_eq!(both, [2, 2], "nothing is lost");
    Ok(())
}
