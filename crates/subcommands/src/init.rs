//! `ringhold init`: writes the files of a secure cluster into a directory.
//!
//! The directory has the authority, the secrets and a profile, and one folder for each host with
//! all that the host needs. It appears whole or not at all, and so does the folder of a later host.

mod authority;
mod host;
mod plan;
mod protections;

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{IsTerminal as _, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use sha2::{Digest as _, Sha256};

use self::authority::Authority;
use self::host::Host;
use self::plan::{Plan, Purpose};
use crate::access::first_password;
use crate::{Exit, print_stderr, print_stdout};
use ringhold_host::text::read_text;

/// The place of a node's files, unless another is chosen. The Debian package uses it too.
pub(crate) const CONFIG_DIR: &str = "/etc/ringhold";
const DATA_DIR: &str = "/var/lib/ringhold";
pub(crate) const CONFIG_FILE: &str = "ringhold.toml";
pub(crate) const ADMIN: &str = "admin";
pub(crate) const ADMIN_PASSWORD_FILE: &str = "admin.password";
const SECRET_FILE: &str = "cluster.secret";
const AUTHORITY_FILE: &str = "ca.crt";
const AUTHORITY_KEY_FILE: &str = "ca.key";
const PLAN_FILE: &str = "init.toml";

/// The flags of `init`.
#[derive(Args, Clone, Debug)]
pub(crate) struct InitArgs {
    /// The IP address or DNS name of each machine, as nodes and clients reach it
    #[arg(required = true, value_name = "HOST", value_delimiter = ',')]
    hosts: Vec<Host>,
    /// What the cluster holds [default: ask]
    #[arg(long = "for", value_name = "PURPOSE")]
    purpose: Option<Purpose>,
    /// A further name or address for all certificates, such as that of a load balancer
    #[arg(long = "server-name", value_name = "NAME", value_delimiter = ',')]
    server_names: Vec<Host>,
    /// Directory to create, or to add the hosts to
    #[arg(long, value_name = "DIRECTORY", default_value = "ringhold-cluster")]
    dir: PathBuf,
    /// Add the hosts to the cluster that an earlier run has written to --dir
    #[arg(long, conflicts_with_all = ["purpose", "server_names", "config_dir", "data_dir"])]
    add: bool,
    /// Directory on each host to which you will copy its files
    #[arg(long, value_name = "DIRECTORY", default_value = CONFIG_DIR, value_parser = absolute)]
    config_dir: String,
    /// Directory on each host for its metadata, snapshot and backups
    #[arg(long, value_name = "DIRECTORY", default_value = DATA_DIR)]
    #[arg(value_parser = absolute)]
    data_dir: String,
}

/// The paths and contents of the files in a directory.
type Files = Vec<(PathBuf, String)>;

/// What all hosts share.
struct Cluster {
    plan: Plan,
    authority: Authority,
    secret: String,
    admin_password: String,
    /// The hosts through which a node joins.
    seeds: Vec<Host>,
    /// The [`protections`] in the files of the other hosts.
    protections: toml::Table,
}

/// Runs `ringhold init`.
pub(crate) fn run(args: &InitArgs) -> anyhow::Result<Exit> {
    let InitArgs { hosts, dir, .. } = args;
    if let Some(idx) = (0..hosts.len()).find(|idx| hosts[..*idx].contains(&hosts[*idx])) {
        bail!("{} is listed twice: give each node a host of its own", hosts[idx]);
    }
    if args.add {
        return print_stdout(add(hosts, dir)?.plan.start_steps(hosts, dir));
    }
    let Cluster { plan, .. } = create(args)?;
    if hosts.len() < 3 {
        print_stderr("warning: it takes three hosts to survive the failure of any one");
    }
    print_stdout(plan.start_steps(hosts, dir) + &plan.application_steps(dir))
}

fn create(args: &InitArgs) -> anyhow::Result<Cluster> {
    let InitArgs { hosts, dir, .. } = args;
    ensure!(
        dir.symlink_metadata().is_err(),
        "{} exists: pass --add to add hosts to its cluster, or choose a new --dir",
        dir.display()
    );
    let plan = Plan {
        purpose: args.purpose.map_or_else(ask_purpose, Ok)?,
        hosts: hosts.clone(),
        server_names: args.server_names.clone(),
        config_dir: args.config_dir.clone(),
        data_dir: args.data_dir.clone(),
    };
    let (authority, certificate) = Authority::create()?;
    let (secret, admin_password) = (new_secret()?, new_secret()?);
    let cluster = Cluster {
        plan,
        authority,
        secret,
        admin_password,
        seeds: hosts.clone(),
        protections: toml::Table::new(),
    };
    let mut files = named([
        (".gitignore", "*\n".to_owned()),
        (PLAN_FILE, toml::to_string(&cluster.plan)?),
        (AUTHORITY_FILE, certificate),
        (AUTHORITY_KEY_FILE, cluster.authority.key()),
        (SECRET_FILE, cluster.secret.clone()),
        (ADMIN_PASSWORD_FILE, cluster.admin_password.clone()),
        ("app.password", new_secret()?),
        ("profiles.toml", cluster.plan.profile()),
    ]);
    for host in hosts {
        let folder = host.folder();
        files.extend(cluster.files_of(host)?.into_iter().map(|it| (folder.join(it.0), it.1)));
    }
    write_directory(dir, &files)?;
    Ok(cluster)
}

fn add(hosts: &[Host], dir: &Path) -> anyhow::Result<Cluster> {
    let read = |name| {
        let path = dir.join(name);
        read_text(&path).with_context(|| {
            format!("cannot read {}: give the --dir of the first `ringhold init`", path.display())
        })
    };
    let plan: Plan =
        toml::from_str(&read(PLAN_FILE)?).context("init.toml is invalid: undo its edits")?;
    let folders = fs::read_dir(dir)?.flatten().filter(|it| it.path().join(CONFIG_FILE).exists());
    let known: BTreeSet<Host> =
        folders.filter_map(|it| Host::of_folder(it.file_name().to_str()?)).collect();
    // The first hosts may all have been replaced by now.
    let later: BTreeSet<&Host> =
        known.iter().chain(hosts).filter(|it| !plan.hosts.contains(it)).collect();
    let cluster = Cluster {
        seeds: plan.hosts.iter().chain(later).cloned().collect(),
        protections: protections::read(dir, &known, &plan)?,
        plan,
        authority: Authority::load(&read(AUTHORITY_KEY_FILE)?)?,
        secret: read(SECRET_FILE)?,
        admin_password: read(ADMIN_PASSWORD_FILE)?,
    };
    if let Some(host) = hosts.iter().find(|it| dir.join(it.folder()).exists()) {
        bail!("{} already has {host}: move that folder away to write it again", dir.display());
    }
    for host in hosts {
        write_directory(&dir.join(host.folder()), &cluster.files_of(host)?)?;
    }
    Ok(cluster)
}

impl Cluster {
    fn files_of(&self, host: &Host) -> anyhow::Result<Files> {
        let (certificate, key) = self.authority.issue(host, &self.plan.server_names)?;
        let password = first_password(&self.admin_password)
            .context("admin.password is empty: write the administrator's password into it")?;
        let configuration = self.plan.configuration(host, &self.seeds);
        let digest = hex::encode(Sha256::digest(password));
        Ok(named([
            (CONFIG_FILE, protections::apply(&self.protections, &configuration)),
            ("tls.crt", certificate),
            ("tls.key", key),
            (SECRET_FILE, self.secret.clone()),
            ("users.acl", format!("user {ADMIN} on #{digest} role=admin\n")),
            (ADMIN_PASSWORD_FILE, self.admin_password.clone()),
        ]))
    }
}

fn named<const COUNT: usize>(files: [(&str, String); COUNT]) -> Files {
    files.into_iter().map(|(name, text)| (name.into(), text)).collect()
}

fn absolute(text: &str) -> Result<String, &'static str> {
    // The path appears in commands for a shell.
    let is_plain = text.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it));
    Some(text.trim_end_matches('/').to_owned())
        .filter(|path| path.starts_with('/') && is_plain)
        .ok_or("give an absolute path below the root, of letters, digits, dots, - and _")
}

fn ask_purpose() -> anyhow::Result<Purpose> {
    const CHOICE: &str = "choose --for cache, which evicts entries when it is full, or --for data, \
                          which keeps them and refuses writes";
    ensure!(std::io::stdin().is_terminal(), CHOICE);
    write!(std::io::stderr(), "Is this a cache, or data that must stay? [cache/data] ")?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    clap::ValueEnum::from_str(line.trim(), true).ok().context(CHOICE)
}

/// Returns a line with 256 random bits.
pub(crate) fn new_secret() -> anyhow::Result<String> {
    let mut halves = [[0; 16]; 2];
    fs::File::open("/dev/urandom")
        .and_then(|mut it| it.read_exact(halves.as_flattened_mut()))
        .context("cannot read /dev/urandom")?;
    let [high, low] = halves.map(u128::from_le_bytes);
    Ok(format!("{high:032x}{low:032x}\n"))
}

/// Creates `dir`, which only its owner may read. Fails if it exists and is not empty.
fn write_directory(dir: &Path, files: &Files) -> anyhow::Result<()> {
    let write = || {
        let dir = std::path::absolute(dir)?;
        let parent = dir.parent().unwrap_or(&dir);
        fs::create_dir_all(parent)?;
        let private = fs::Permissions::from_mode(0o700);
        let draft = tempfile::Builder::new().permissions(private).tempdir_in(parent)?;
        for (name, text) in files {
            let path = draft.path().join(name);
            fs::DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name(""))?;
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
        }
        fs::rename(draft.path(), &dir)
    };
    write().with_context(|| format!("cannot write {}", dir.display()))
}
