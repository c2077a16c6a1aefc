//! Measures the servers' CPU usage with and without idle change watches.

use std::time::{Duration, Instant};

use ledger_client::{ChangeNotice, ChangeOptions, Client};

use crate::Failure;

/// Number of vaults over which the watches are distributed.
const VAULTS: usize = 16;
/// How long CPU time is measured.
const TIME: Duration = Duration::from_secs(30);
/// Delay before a measurement, so that startup work can finish.
const SETTLE_TIME: Duration = Duration::from_secs(5);

pub(crate) async fn measure(
    client: &Client,
    count: usize,
    processes: &[u32],
) -> Result<(), Failure> {
    let namespace = client.ensure_namespace("watchers").await?;
    let mut vaults = Vec::new();
    for _ in 0..VAULTS {
        vaults.push(client.create_vault(namespace).await?.0);
    }
    tokio::time::sleep(SETTLE_TIME).await;
    let before = cpu_utilization(processes).await?;
    let mut watches = tokio::task::JoinSet::new();
    let (reported, mut began) = tokio::sync::mpsc::channel(count.max(1));
    for number in 0..count {
        let mut watch = client.watch_changes(vaults[number % VAULTS], ChangeOptions::default());
        let mut reported = Some(reported.clone());
        watches.spawn(async move {
            loop {
                match watch.next().await {
                    Ok(ChangeNotice::Heartbeat { .. }) => {
                        // The first message shows that the watch has started.
                        if let Some(reported) = reported.take() {
                            reported.try_send(()).expect("the measurement listens");
                        }
                    }
                    Ok(ChangeNotice::Block { .. }) => {}
                    Err(error) => return error,
                }
            }
        });
    }
    for _ in 0..count {
        tokio::select! {
            heartbeat = began.recv() => heartbeat.ok_or("all watches ended before their first heartbeat")?,
            Some(ended) = watches.join_next() => return Err(ended?.into()),
        }
    }
    tokio::time::sleep(SETTLE_TIME).await;
    let with = cpu_utilization(processes).await?;
    if watches.len() != count {
        return Err(format!("only {} of {count} watches are still running", watches.len()).into());
    }
    println!("servers without watches: {:.2} % of a core", before * 100.0);
    println!("servers with {count} idle watches: {:.2} % of a core", with * 100.0);
    println!("the watches: {:.2} % of a core", (with - before) * 100.0);
    Ok(())
}

/// CPU usage of these processes together, as a fraction of one core.
async fn cpu_utilization(processes: &[u32]) -> Result<f64, Failure> {
    let (before, began) = (cpu(processes)?, Instant::now());
    tokio::time::sleep(TIME).await;
    Ok((cpu(processes)? - before).as_secs_f64() / began.elapsed().as_secs_f64())
}

/// CPU time of processes, user and system, from `/proc/PID/schedstat` of their threads.
fn cpu(processes: &[u32]) -> Result<Duration, Failure> {
    let mut sum = Duration::ZERO;
    for process in processes {
        for thread in std::fs::read_dir(format!("/proc/{process}/task"))? {
            let text = std::fs::read_to_string(thread?.path().join("schedstat"))?;
            let ran = text.split(' ').next().ok_or("schedstat is empty")?;
            sum += Duration::from_nanos(ran.parse()?);
        }
    }
    Ok(sum)
}
