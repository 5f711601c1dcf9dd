//! `ringhold node label-pod`: marks the pod of a database's primary for a Kubernetes Service.
//!
//! A Service selects pods by their labels and their readiness. The readiness cannot tell the
//! primary apart, because a rolling update waits for each pod to be ready.
//!
//! A failed machine takes its sidecar along, so a pod with the label also removes it from the pods
//! of failed nodes. A pod has the name of its node.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use ringhold::client::TlsOptions;
use ringhold_client::bodies::Problem;
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};

use super::readiness_path;
use crate::bench::clock::now;
use crate::client::{Client, ClientArgs, encoded};
use crate::{Exit, print_stderr};

const LABEL: &str = "ringhold-primary";
const PROBE_PERIOD: Duration = Duration::from_millis(500);
/// Interval at which an unchanged label is written again, in case something has removed it.
const REFRESH_PERIOD: Duration = Duration::from_secs(10);
/// How long the label stays while the node has no quorum. In an election none has, and the Service
/// would be empty although the nodes still serve.
const ELECTION_TIME: Duration = Duration::from_secs(10);
/// How long the label stays after another node has become the primary, whose pod must first get
/// its label and be found ready.
const OVERLAP_TIME: Duration = Duration::from_secs(3);
/// Timeout for the node and for the API server.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args, Clone, Debug)]
pub(super) struct LabelPodArgs {
    /// The database whose primary gets the label, such as default or db1
    #[arg(long, value_name = "NAME")]
    primary: String,
    /// The pod of the node at --endpoint
    #[arg(long, env = "RINGHOLD_POD", value_name = "NAME")]
    pod: String,
    /// Directory with the files token, ca.crt and namespace
    #[arg(
        long,
        value_name = "DIR",
        default_value = "/var/run/secrets/kubernetes.io/serviceaccount"
    )]
    service_account_dir: PathBuf,
    /// Host of the Kubernetes API server
    #[arg(long, env = "KUBERNETES_SERVICE_HOST", value_name = "HOST")]
    api_host: String,
    /// Its port
    #[arg(long, env = "KUBERNETES_SERVICE_PORT", value_name = "PORT", default_value_t = 443)]
    api_port: u16,
    #[command(flatten)]
    client: ClientArgs,
}

/// Keeps the label up to date until a signal arrives.
pub(super) fn run(args: &LabelPodArgs) -> anyhow::Result<Exit> {
    let is_signaled = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_signaled))?;
    }
    let node = Client::new(&args.client)?;
    let tls = TlsOptions::default().ca_file(args.service_account_dir.join("ca.crt"));
    let api = Client::of(args.api_authority()).with_tls(&tls)?;
    let namespace = args.read("namespace")?;
    let pods = format!("/api/v1/namespaces/{}/pods/", encoded(&namespace));
    let path = format!("{pods}{}", encoded(&args.pod));
    let mut cleared = BTreeSet::new();
    let (mut written, mut last_error) = (None::<(bool, Instant)>, None);
    let (mut passed_at, mut detected) = (None, None);
    while !is_signaled.load(Ordering::Relaxed) {
        let outcome = probe(&node, &mut detected, &args.primary)?;
        passed_at = match outcome {
            Probe::Passed { .. } => Some(now()),
            Probe::Failed { grace } => passed_at.filter(|at| now() < *at + grace),
        };
        let is_primary = passed_at.is_some();
        if written.is_none_or(|(value, at)| value != is_primary || now() >= at + REFRESH_PERIOD) {
            let result = args.write_label(&api, &path, &is_primary.to_string());
            // A request that has failed may still have been applied.
            written = result.is_ok().then(|| (is_primary, now()));
            let error = result.err().map(|it| format!("{it:#}"));
            if let Some(text) = error.as_ref().filter(|_| error != last_error) {
                print_stderr(&format!("warning: cannot label the pod, retrying: {text}"));
            }
            last_error = error;
        }
        if let Probe::Passed { failed } = outcome
            && written.is_some()
        {
            cleared.retain(|pod| failed.contains(pod));
            for pod in failed {
                if !cleared.contains(&pod) && args.clear_label(&api, &format!("{pods}{pod}")) {
                    cleared.insert(pod);
                }
            }
        }
        std::thread::park_timeout(PROBE_PERIOD);
    }
    Ok(Exit::Done)
}

/// Whether the node should get the clients of the database.
enum Probe {
    /// `failed` has the percent-encoded names of the failed nodes.
    Passed { failed: BTreeSet<String> },
    /// The label stays until the last success is as old as `grace`.
    Failed { grace: Duration },
}

/// Keeps a client that works in `detected`, because a node with TLS logs each test for it.
fn probe(node: &Client, detected: &mut Option<Client>, database: &str) -> anyhow::Result<Probe> {
    let detect = || node.with_timeout(TIMEOUT).for_local_probe();
    let client = detected.take().map_or_else(detect, Ok)?;
    let Ok(response) = client.request("GET", &readiness_path(Some(database)), &[], &[]) else {
        return Ok(Probe::Failed { grace: Duration::ZERO });
    };
    let problem: Problem = response.json().unwrap_or_default();
    *detected = (problem.code != "tls-required").then_some(client);
    if response.status == 200 {
        let names = response.field("ringhold-failed").unwrap_or_default().split_terminator(',');
        let failed = names.filter(|name| !matches!(*name, "." | "..")).map(str::to_owned).collect();
        return Ok(Probe::Passed { failed });
    }
    let grace = match problem.code.as_str() {
        "no-quorum" => ELECTION_TIME,
        "not-primary" => OVERLAP_TIME,
        _ => Duration::ZERO,
    };
    Ok(Probe::Failed { grace })
}

impl LabelPodArgs {
    fn api_authority(&self) -> String {
        let Self { api_host: host, api_port: port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    fn read(&self, name: &str) -> anyhow::Result<String> {
        let path = self.service_account_dir.join(name);
        let text = std::fs::read_to_string(&path).with_context(|| {
            format!("cannot read {}: mount the pod's service account there", path.display())
        })?;
        Ok(text.trim().to_owned())
    }

    /// Returns whether the request needs no retry. The pod may be gone, or outside the role.
    fn clear_label(&self, api: &Client, path: &str) -> bool {
        matches!(self.patch(api, path, "false"), Ok(200..300 | 403 | 404))
    }

    /// Returns the status of the response.
    fn patch(&self, api: &Client, path: &str, value: &str) -> anyhow::Result<u16> {
        let fields = [
            // The kubelet replaces the token from time to time.
            ("Authorization", format!("Bearer {}", self.read("token")?)),
            ("Content-Type", "application/merge-patch+json".to_owned()),
        ];
        let body = json!({ "metadata": { "labels": { LABEL: value } } }).to_string();
        Ok(api.with_timeout(TIMEOUT).request("PATCH", path, &fields, body.as_bytes())?.status)
    }

    fn write_label(&self, api: &Client, path: &str, value: &str) -> anyhow::Result<()> {
        match self.patch(api, path, value)? {
            200..300 => Ok(()),
            401 | 403 => {
                bail!("the API server refuses: allow the service account to patch the pod")
            }
            404 => bail!("the API server does not know the pod: check --pod"),
            status => bail!("the API server responds with status {status}"),
        }
    }
}
