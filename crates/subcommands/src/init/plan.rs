//! The choices of the first run, and the texts that follow from them.

use std::path::Path;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::host::Host;
use super::{
    ADMIN, ADMIN_PASSWORD_FILE, AUTHORITY_FILE, CONFIG_DIR, CONFIG_FILE, DATA_DIR, SECRET_FILE,
};

/// The name under which Sentinel mode serves by default.
const SENTINEL_SERVICE: &str = "mymaster";
const UNIT_OVERRIDE: &str = "/etc/systemd/system/ringhold.service.d/directories.conf";
const HTTP_PORT: u16 = 7380;
const PEER_PORT: u16 = 7381;
/// The key and the port of each listener.
const LISTENERS: [(&str, u16); 4] =
    [("resp", 7379), ("http", HTTP_PORT), ("peer", PEER_PORT), ("resp-cluster", 7389)];

const FOR_CACHE: &str = "\
# A cache: when the memory is full, the entries that are used least are evicted.
maxmemory-policy = \"allkeys-lfu\"
# After a crash of all nodes, start empty. With true, the last backup and its old values return.
restore-backup = false
";

const FOR_DATA: &str = "\
# Data that must stay: when the memory is full, writes are refused.
maxmemory-policy = \"noeviction\"
protect-namespaces = true
# If no write log or snapshot is left, load the last backup. Later writes are lost.
restore-backup = true
";

/// What a cluster holds.
#[derive(Clone, Copy, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Purpose {
    /// Entries that the application can compute again. They are evicted when the memory is full
    Cache,
    /// Sessions, queues and locks. Nothing is evicted
    Data,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct Plan {
    pub(super) purpose: Purpose,
    /// The hosts that bootstrap the cluster.
    pub(super) hosts: Vec<Host>,
    pub(super) server_names: Vec<Host>,
    pub(super) config_dir: String,
    pub(super) data_dir: String,
}

impl Plan {
    /// Returns the configuration file of `host`.
    pub(super) fn configuration(&self, host: &Host, seeds: &[Host]) -> String {
        let Self { config_dir, data_dir, .. } = self;
        let (mut listeners, membership) = (listeners(host), self.membership(host, seeds));
        let names =
            Vec::from_iter(self.server_names.iter().filter(|it| it.is_name()).map(Host::to_string));
        listeners.extend(
            (!names.is_empty()).then(|| format!("server-name = {}\n", toml::Value::from(names))),
        );
        let purpose = match self.purpose {
            Purpose::Cache => FOR_CACHE,
            Purpose::Data => FOR_DATA,
        };
        format!(
            r#"# The keys are the flags of `ringhold serve`. To check this file:
#     ringhold config --config {config_dir}/{CONFIG_FILE}

node = "{host}"
# Replicas go to different zones, such as racks.
# zone = "a"

# The addresses for Redis clients, HTTP, the other nodes and Redis Cluster clients.
{listeners}{membership}
# Memory for entries. Lower it if the machine runs other programs or has less than 1 GiB.
memory = "75%"

{purpose}
# The settings and users, and the entries across a planned stop.
data-dir = "{data_dir}"
# The nodes take turns to write a backup every hour. Each keeps its last three.
backup-dir = "{data_dir}/backups"

secret-file = "{config_dir}/{SECRET_FILE}"
acl-file = "{config_dir}/users.acl"
tls-cert-file = "{config_dir}/tls.crt"
tls-key-file = "{config_dir}/tls.key"
"#
        )
    }

    fn membership(&self, host: &Host, seeds: &[Host]) -> String {
        let list = toml::Value::from(Vec::from_iter(seeds.iter().map(|it| it.at(PEER_PORT))));
        if seeds == std::slice::from_ref(host) {
            String::new()
        } else if self.hosts.contains(host) {
            format!(
                "\n# A new cluster forms once this many of these nodes are up.\n\
                 join = {list}\nbootstrap-expect = {}\n",
                seeds.len()
            )
        } else {
            format!("\n# The node joins the cluster through any of these.\njoin = {list}\n")
        }
    }

    /// Returns the file with the profile for the command line.
    pub(super) fn profile(&self) -> String {
        let urls =
            Vec::from_iter(self.hosts.iter().map(|it| format!("https://{}", it.at(HTTP_PORT))));
        format!(
            "[cluster]\nendpoint = \"{}\"\ntls-ca-file = \"{AUTHORITY_FILE}\"\nuser = \"{ADMIN}\"\n\
             password-file = \"{ADMIN_PASSWORD_FILE}\"\n",
            urls.join(",")
        )
    }

    /// Returns the commands that start and check `hosts`, whose files are in `dir`.
    pub(super) fn start_steps(&self, hosts: &[Host], dir: &Path) -> String {
        let Self { config_dir, data_dir, .. } = self;
        let copies = String::from_iter(hosts.iter().map(|host| {
            let target = host.at(0);
            format!(
                "  scp -r {} {}ringhold-files\n",
                quoted(&dir.join(host.folder())),
                target.trim_end_matches('0')
            )
        }));
        let unit_steps = self.unit_steps();
        format!(
            "Wrote the files to {}. They have the cluster's secrets: keep them safe.

Copy each folder to its host:
{copies}
Start each node. With the Debian package:
  sudo install -D -g ringhold -m 640 -t {config_dir} ringhold-files/* && rm -r ringhold-files
{unit_steps}  sudo systemctl enable --now --no-block ringhold
Without it, move the files to {config_dir}, and run as a user who may write to {data_dir}:
  ringhold serve --config {config_dir}/{CONFIG_FILE}

Check the cluster from here:
  export RINGHOLD_PROFILES_FILE={} RINGHOLD_PROFILE=cluster
  ringhold status
",
            quoted(dir),
            quoted(&dir.join("profiles.toml")),
        )
    }

    /// Returns the commands that let the package's unit use other directories than its own.
    fn unit_steps(&self) -> String {
        let Self { config_dir, data_dir, .. } = self;
        let mut steps = String::new();
        let mut lines = Vec::new();
        // Unlike `ReadWritePaths`, a bind mount also reaches below /tmp, which the unit hides.
        if config_dir != CONFIG_DIR {
            lines.push(format!("BindReadOnlyPaths={config_dir}"));
            lines.push("ExecStart=".to_owned());
            lines.push(format!(
                "'ExecStart=/usr/bin/ringhold serve --config {config_dir}/{CONFIG_FILE}'"
            ));
        }
        if data_dir != DATA_DIR {
            steps = format!("  sudo install -d -o ringhold -g ringhold -m 700 {data_dir}\n");
            lines.push(format!("BindPaths={data_dir}"));
        }
        if lines.is_empty() {
            return steps;
        }
        // The unit's own setting hides the home directories even from a bind mount.
        let lines = lines.join(" ");
        format!(
            "{steps}  printf '%s\\n' '[Service]' ProtectHome=tmpfs {lines} |\n    \
             sudo install -D -m 644 /dev/stdin {UNIT_OVERRIDE}\n  sudo systemctl daemon-reload\n"
        )
    }

    /// Returns the steps for a new cluster alone. Later they would bring back a replaced password.
    pub(super) fn application_steps(&self, dir: &Path) -> String {
        format!(
            "
Create a user for your application:
  ringhold user set app role=read-write --new-password-file {}

Give a Redis client these nodes as Sentinels, with the service {SENTINEL_SERVICE}, so that it follows its keys:
  {}
Any one node works too, as in rediss://app:PASSWORD@{}. The CA file for those connections alone is
{}. Do not add it to a browser or a system, because it can vouch for any site.
",
            quoted(&dir.join("app.password")),
            Vec::from_iter(self.hosts.iter().map(|host| host.at(LISTENERS[0].1))).join(" "),
            self.hosts[0].at(LISTENERS[0].1),
            quoted(&dir.join(AUTHORITY_FILE)),
        )
    }
}

/// Returns the absolute form of `path` as one word for a shell.
fn quoted(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

/// A node with a DNS name listens on all addresses, and announces the name.
fn listeners(host: &Host) -> String {
    if !host.is_name() {
        return LISTENERS.map(|(key, port)| format!("{key} = \"{}\"\n", host.at(port))).concat();
    }
    let (any, hint) = match host.has_only_ipv6() {
        true => ("[::]", ""),
        false => ("0.0.0.0", "# If the name has only IPv6 addresses, write [::] for 0.0.0.0.\n"),
    };
    let lines =
        |(key, port)| format!("{key} = \"{any}:{port}\"\nannounce-{key} = \"{}\"\n", host.at(port));
    hint.to_owned() + &LISTENERS.map(lines).concat()
}
